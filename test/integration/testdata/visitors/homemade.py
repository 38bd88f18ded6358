"""A server that reads a request's body only if it needs it.

Usage: homemade.py HOST:PORT [SERVER-HEADER]
"""
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def version_string(self):
        return sys.argv[2] if len(sys.argv) > 2 else super().version_string()

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Client-Port", str(self.client_address[1]))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.respond(200, b"page")

    def do_POST(self):
        if self.path == "/ping":
            self.respond(200, b"pong")
            return
        if not self.headers.get("Authorization", "").startswith("Bearer "):
            self.respond(401, b"who are you?")
            return
        self.respond(201, b"paid " + self.rfile.read(int(self.headers["Content-Length"])))


host, port = sys.argv[1].split(":")
ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
