<?php
// Boots the application for each request, as PHP-FPM does.

$kernel = require __DIR__ . '/app.php';
$request = Illuminate\Http\Request::capture();
$kernel->terminate($request, $kernel->handle($request)->send());
