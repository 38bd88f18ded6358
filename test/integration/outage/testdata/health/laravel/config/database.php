<?php

return ['default' => 'shop', 'connections' => ['shop' => [
    'url' => getenv('DATABASE_URL'),
    'options' => [PDO::ATTR_PERSISTENT => (bool) getenv('PERSISTENT')],
]]];
