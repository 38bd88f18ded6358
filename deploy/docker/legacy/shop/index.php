<?php
// A legacy shop with no protection against double clicks. Every page is index.php?route=…
require 'payment.php';
session_start();
$_SESSION += ['tea' => 0];

switch ($_GET['route'] ?? '') {
    case 'cart/add':
        $_SESSION['tea']++;
        $scheme = empty($_SERVER['HTTPS']) ? 'http' : 'https';
        header("Location: $scheme://$_SERVER[HTTP_HOST]/index.php");
        exit;
    case 'checkout/confirm':
        pay(session_id(), $_SESSION['tea']);
        exit('<h1>Thank you</h1><p>Your order has the number ' . uniqid() . '.</p><a href="index.php">More tea</a>');
}
?>
<!DOCTYPE html>
<title>Tea</title>
<h1>Tea</h1>
<p>In your cart: <?= $_SESSION['tea'] ?></p>
<form method="post" action="index.php?route=cart/add"><button>One more</button></form>
<form method="post" action="index.php?route=checkout/confirm"><input type="image" src="buy.svg" alt="Buy"></form>
<p>Payments of all customers: <?= payments() ?></p>
