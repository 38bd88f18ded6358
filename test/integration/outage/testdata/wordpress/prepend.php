<?php
define('ABSPATH', __DIR__ . '/'); // for this test's wp-config.php
