<?php
// Boots the application once and serves every request with it, as Laravel Octane does.

$kernel = require __DIR__ . '/app.php';
$server = stream_socket_server("tcp://$argv[1]");
while ($client = stream_socket_accept($server, -1)) {
    $head = stream_get_line($client, 65536, "\r\n\r\n");
    if (!$head) {
        continue; // only a check of the port
    }
    [$method, $target] = explode(' ', $head);
    $length = preg_match('/^Content-Length: (\d+)/mi', $head, $match) ? $match[1] : 0;
    parse_str(stream_get_contents($client, $length), $form);

    $request = Illuminate\Http\Request::create($target, $method, $form);
    $response = $kernel->handle($request)->header('Connection', 'close');
    fwrite($client, $response->header('Content-Length', strlen($response->getContent())));
    fclose($client);
    $kernel->terminate($request, $response);
}
