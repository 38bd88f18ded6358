<?php

/**
 * Runs $handler at most once for each operation ID, and otherwise repeats its committed response. Call it directly
 * after authentication, and validate inside $handler. $caller names the authenticated client.
 *
 * $handler responds as usual, with http_response_code, header, and echo, and then returns; it must not exit or flush.
 * It must use $db for all its queries, and must neither commit nor roll back. A 4xx response undoes its writes and is
 * still committed as the result. After a 5xx response or an exception, nothing is committed and the status is 500, so
 * turn validation exceptions into responses inside $handler.
 */
function once(PDO $db, string $caller, callable $handler): void
{
    $id = ($_SERVER['HTTP_IDEMPOTENCY_OPERATION'] ?? '') ?: bin2hex(random_bytes(16));
    // PHP consumes a multipart body, so its fields and files take its place.
    $files = array_column($_FILES, 'tmp_name');
    array_walk_recursive($files, function (&$path) { $path = $path ? hash_file('sha256', $path) : ''; });
    $request = [$caller, $_SERVER['REQUEST_METHOD'], $_SERVER['REQUEST_URI'], file_get_contents('php://input'), $_POST, $files];
    $digest = hash('sha256', serialize($request));

    // Respond with 500 unless the transaction ends as planned. Even a commit that reports an error may have succeeded.
    $finished = false;
    header_register_callback(function () use (&$finished) {
        if (!$finished) {
            header_remove();
            header('HTTP/1.1 500 Internal Server Error', true, 500);
        }
    });
    $autocommit = $db->getAttribute(PDO::ATTR_AUTOCOMMIT);
    $db->setAttribute(PDO::ATTR_AUTOCOMMIT, false); // or a handler that continues after a deadlock would commit its writes
    $db->setAttribute(PDO::ATTR_ERRMODE, PDO::ERRMODE_EXCEPTION);
    $db->beginTransaction();
    ob_start();
    try {
        once_in_transaction($db, $id, $digest, $handler);
        $finished = true;
    } finally {
        $finished ? ob_end_flush() : ob_end_clean();
        $db->exec('ROLLBACK'); // does nothing after a commit
        $db->setAttribute(PDO::ATTR_AUTOCOMMIT, $autocommit);
    }
}

function once_in_transaction(PDO $db, string $id, string $digest, callable $handler): void
{
    $db->prepare('INSERT INTO operations (id, digest) VALUES (?, ?) ON DUPLICATE KEY UPDATE id = id')->execute([$id, $digest]);
    $select = $db->prepare('SELECT * FROM operations WHERE id = ? FOR UPDATE');
    $select->execute([$id]);
    $row = $select->fetchAll(PDO::FETCH_ASSOC)[0] ?? throw new LengthException('operations.id is too short for the operation ID');
    if ($row['digest'] !== $digest) {
        http_response_code(422);
        echo "The operation ID belongs to another request.\n";
        return;
    }
    if ($row['status'] !== null) {
        foreach (json_decode($row['headers']) as $header) {
            header($header, false);
        }
        http_response_code($row['status']);
        echo $row['body'];
    } else {
        $earlier = headers_list();
        $db->exec('SAVEPOINT handler');
        $handler();
        $status = http_response_code();
        if ($status >= 500) {
            return;
        }
        // Both statements fail if a deadlock has rolled the whole transaction back.
        $db->exec($status >= 400 ? 'ROLLBACK TO SAVEPOINT handler' : 'RELEASE SAVEPOINT handler');
        $headers = json_encode(array_values(array_diff(headers_list(), $earlier)), JSON_THROW_ON_ERROR);
        $db->prepare('UPDATE operations SET status = ?, headers = ?, body = ? WHERE id = ?')->execute([$status, $headers, ob_get_contents(), $id]);
    }
    $db->commit();
    header("Idempotency-Operation: $id");
}
