<?php
// A Laravel shop with the middleware of the default "web" group.

use Illuminate\Http\Request;

require 'Illuminate/autoload.php';

class Kernel extends Illuminate\Foundation\Http\Kernel
{
    protected $middlewareGroups = ['web' => [
        Illuminate\Cookie\Middleware\EncryptCookies::class,
        Illuminate\Cookie\Middleware\AddQueuedCookiesToResponse::class,
        Illuminate\Session\Middleware\StartSession::class,
        Illuminate\View\Middleware\ShareErrorsFromSession::class,
        Illuminate\Foundation\Http\Middleware\VerifyCsrfToken::class,
    ]];
}

$app = new Illuminate\Foundation\Application(__DIR__);
$app->singleton(Illuminate\Contracts\Debug\ExceptionHandler::class, Illuminate\Foundation\Exceptions\Handler::class);
$app->booted(fn () => $app['router']->middleware('web')->group(function ($router) {
    $router->get('/login', function (Request $request) {
        $request->session()->regenerate();
        return 'Signed in';
    });
    $router->get('/orders/create', fn (Request $request) => view('create', ['upload' => $request->has('upload')]));
    $router->post('/orders', function (Request $request) {
        if (!$request->filled('item')) {
            return back()->withErrors(['item' => 'Enter an item']);
        }
        file_put_contents('rows', $request->input('item') . "\n", FILE_APPEND);
        return redirect('/orders/' . count(file('rows')))->with('status', 'Thank you');
    });
    $router->get('/orders/{id}', fn (Request $request, $id) => $request->hasHeader('X-Inertia')
        ? response(['component' => 'Order', 'props' => ['id' => $id], 'url' => "/orders/$id"])->header('X-Inertia', 'true')
        : "Order $id. " . session('status'));
}));

$kernel = new Kernel($app, $app['router']);
$request = Request::capture();
$kernel->terminate($request, $kernel->handle($request)->send());
