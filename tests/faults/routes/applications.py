"""Applications for the tests of routes: `applications.py NAME ARGUMENT`. gunicorn imports `upload`."""

import http.server
import os
import socket
import ssl
import sys


def upload(environ, start_response):
    size = len(environ["wsgi.input"].read())
    start_response("200 OK", [])
    return [str(size).encode()]


def chat(port):
    import aiohttp.web
    import socketio

    server = socketio.AsyncServer(async_mode="aiohttp")
    server.on("slot", lambda _: os.environ["MINIJOB_ALLOC_INDEX"])
    application = aiohttp.web.Application()
    server.attach(application)
    aiohttp.web.run_app(application, port=int(port))


def chat_clients(address):
    """Prints the slot that each of 20 clients reaches. A client begins with long polls, and then upgrades."""
    import socketio

    resolve = socket.getaddrinfo
    socket.getaddrinfo = lambda _, *rest, **options: resolve(address, *rest, **options)
    for _ in range(20):
        client = socketio.Client(reconnection=False)
        client.connect("http://chat.example.com", wait_timeout=30)
        print(client.call("slot", timeout=30), client.transport(), flush=True)
    os._exit(0)


class Login(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.headers["Cookie"] == "session=ann":
            self.send_response(200)
            self.send_header("Remote-User", "ann")
        else:
            asked = [self.headers[f"X-Forwarded-{name}"] for name in ("Method", "Host", "Uri")]
            self.send_response(302)
            self.send_header("Location", f"http://login.example.com{self.path}/" + "/".join(asked))
        self.end_headers()


def login(port):
    http.server.ThreadingHTTPServer(("", int(port)), Login).serve_forever()


def secure(port):
    server = http.server.ThreadingHTTPServer(("", int(port)), http.server.SimpleHTTPRequestHandler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*(f"{os.environ['MINIJOB_SECRETS_DIR']}/{name}" for name in ("crt", "key")))
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()


if __name__ == "__main__":
    globals()[sys.argv[1]](sys.argv[2])
