"""Responds with the client's address, trusting one gateway."""
from flask import Flask, request
from werkzeug.middleware.proxy_fix import ProxyFix

app = Flask(__name__)
app.wsgi_app = ProxyFix(app.wsgi_app, x_for=1)


@app.post("/<path>")
def address(path):
    return request.remote_addr
