<?php
define('WP_INSTALLING', true);
require __DIR__ . '/prepend.php';
require ABSPATH . 'wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';

wp_install('Shop', 'admin', 'admin@example.com', false);
$wpdb->query('CREATE TABLE payments (item text)');
