"""A payments API that takes 100 ms for each payment, and appends it to a file."""

import os
import time


def application(environ, start_response):
    if environ["REQUEST_METHOD"] != "POST":
        start_response("200 OK", [])
        return [b"ok"]
    with open(os.environ["PAYMENTS"], "ab") as payments:
        payments.write(environ["wsgi.input"].read() + b"\n")
    time.sleep(0.1)
    start_response("201 Created", [])
    return [b"paid"]
