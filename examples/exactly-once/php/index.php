<?php

// A sample payments service that uses once. It connects to DATABASE_URL. Run it with: php -S 127.0.0.1:3000 index.php

require __DIR__ . '/once.php';

function respond(int $status, array $body): void
{
    http_response_code($status);
    header('Content-Type: application/json');
    echo json_encode($body);
}

function pay(PDO $db, string $account): void
{
    $payment = json_decode(file_get_contents('php://input'), true);
    $amount = $payment['amount'] ?? null;
    if (!is_int($amount) || $amount <= 0 || $amount >= 2 ** 31) {
        respond(400, ['error' => 'invalid']);
        return;
    }
    $db->prepare('UPDATE accounts SET balance = balance - ? WHERE name = ?')->execute([$amount, $account]);
    try {
        $db->prepare('INSERT INTO payments VALUES (?, ?, ?)')->execute([$account, $payment['reference'] ?? null, $amount]);
    } catch (PDOException $error) {
        if ($error->getCode() !== '23000') { // unique violation
            throw $error;
        }
        respond(400, ['error' => 'exists']);
        return;
    }
    $select = $db->prepare('SELECT balance FROM accounts WHERE name = ?');
    $select->execute([$account]);
    $balance = $select->fetchAll(PDO::FETCH_COLUMN)[0] ?? -1;
    $balance < 0 ? respond(402, ['error' => 'declined']) : respond(201, ['balance' => $balance]);
}

if ($_SERVER['REQUEST_METHOD'] !== 'POST' || strtok($_SERVER['REQUEST_URI'], '?') !== '/v2/payments') {
    respond(404, ['error' => 'not found']);
    return;
}
$url = parse_url(getenv('DATABASE_URL'));
$db = new PDO("mysql:host=$url[host];port=$url[port];dbname=" . substr($url['path'], 1), $url['user'], $url['pass'] ?? '');
$account = $_SERVER['HTTP_X_ACCOUNT'] ?? ''; // authenticated by the gateway
once($db, $account, fn () => pay($db, $account));
