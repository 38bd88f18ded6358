<?php
define('DB_HOST', getenv('DATABASE'));
define('DB_NAME', 'wordpress');
define('DB_CHARSET', 'utf8mb4');
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('WP_HOME', 'http://127.0.0.1');
define('WP_SITEURL', WP_HOME);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';

// Send neither mail nor HTTP requests.
function wp_mail() { return true; }
$wp_filter['pre_http_request'][10][] = ['function' => fn () => new WP_Error('offline'), 'accepted_args' => 0];

// See type service.
function gate($title, $word)
{
    if (str_contains($title, $word)) {
        file_put_contents(ABSPATH . 'arrivals', "$title\n", FILE_APPEND);
        while (is_file(ABSPATH . 'closed')) {
            usleep(20000);
            clearstatcache();
        }
        $GLOBALS['wpdb']->query('SELECT 1');
    }
}
$wp_filter['xmlrpc_call'][10][] = ['function' => fn ($name, $args) => gate($args[3]['post_title'] ?? '', 'early'), 'accepted_args' => 2];
$wp_filter['wp_insert_post'][10][] = ['function' => fn ($id, $post) => gate($post->post_title, 'late'), 'accepted_args' => 2];

require_once ABSPATH . 'wp-settings.php';
