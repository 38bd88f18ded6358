<?php
define('DB_HOST', getenv('DATABASE'));
define('DB_NAME', 'shop');
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('WP_HOME', 'http://127.0.0.1');
define('WP_SITEURL', WP_HOME);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';

// Send neither mail nor HTTP requests.
function wp_mail() { return true; }
$wp_filter['pre_http_request'][10][] = ['function' => fn () => new WP_Error('offline'), 'accepted_args' => 0];

// Handles POST /wp-admin/admin-post.php?action=pay, as a plugin would.
function pay()
{
    $isStored = $GLOBALS['wpdb']->insert('payments', ['item' => $_POST['item']]);
    status_header($isStored ? 201 : 500);
}
$wp_filter['admin_post_nopriv_pay'][10][] = ['function' => 'pay', 'accepted_args' => 0];

require_once ABSPATH . 'wp-settings.php';
