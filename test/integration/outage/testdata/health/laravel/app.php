<?php
// A Laravel application whose "web" middleware reads the database, as a database session does.

use Illuminate\Support\Facades\DB;
use Illuminate\Support\Facades\Route;

require 'Illuminate/autoload.php';

class ReadSession
{
    public function handle($request, $next)
    {
        DB::select('SELECT 1');
        return $next($request);
    }
}

class Kernel extends Illuminate\Foundation\Http\Kernel
{
    protected $middlewareGroups = ['web' => [ReadSession::class]];
}

$app = new Illuminate\Foundation\Application(__DIR__);
$app->singleton(Illuminate\Contracts\Debug\ExceptionHandler::class, Illuminate\Foundation\Exceptions\Handler::class);
$app->booted(fn () => Route::middleware('web')->group(function () {
    Route::post('/pay', function (Illuminate\Http\Request $request) {
        DB::insert('INSERT INTO payments SELECT ? FROM (SELECT SLEEP(?)) AS delay', [$request->item, $request->seconds]);
        return new Illuminate\Http\Response('paid', 201);
    });

    // RECIPE
}));

return new Kernel($app, $app['router']);
