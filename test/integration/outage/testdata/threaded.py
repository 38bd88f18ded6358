"""A WSGI payments API that prints each execution."""

import os
import time


def app(environ, start_response):
    os.write(1, b"executed %s\n" % environ["wsgi.input"].read())
    time.sleep(0.01)
    start_response("201 Created", [("Content-Length", "4")])
    return [b"paid"]
