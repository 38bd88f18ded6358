<?php
// Each call charges the customer. This example appends a line to a file instead.
function pay($customer, $pounds)
{
    file_put_contents('/tmp/payments', "$customer pays for $pounds\n", FILE_APPEND);
}

function payments()
{
    return is_file('/tmp/payments') ? count(file('/tmp/payments')) : 0;
}
