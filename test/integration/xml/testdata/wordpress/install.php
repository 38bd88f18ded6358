<?php
define('WP_INSTALLING', true);
require __DIR__ . '/prepend.php';
require ABSPATH . 'wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';

wp_install('Shop', 'ann', 'ann@example.com', false, '', 'secret');
