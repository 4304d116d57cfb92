"""A web application for the tests of routes: `backend.py PORT`."""

import base64
import hashlib
import http.server
import json
import os
import random
import sys
import time

PAGE = b"""<script>
const socket = new WebSocket(`wss://${location.host}/socket`);
socket.onmessage = (message) => {
  new EventSource("/events").onmessage = (event) => fetch(`/seen?${message.data}-${event.data}`);
};
</script>"""

# `/set/FAULT` changes it to `hang`, `body-hang`, `errors`, `check-hang`, `check-errors` or `none`.
fault = os.environ.get("FAULT")


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        global fault
        if self.path.startswith("/set/"):
            fault = self.path[5:]
        elif self.simulate_fault():
            return self.send_error(500)
        if self.headers["Upgrade"] == "websocket":
            return self.echo_socket()
        if self.path == "/too-large":
            self.close_connection = True
            return self.wfile.write(b"HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno")
        if self.path == "/events":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: event\n\n")
            return time.sleep(3600)
        request = {"path": self.path, "size": self.read_body()}
        request.update({name.lower(): "|".join(self.headers.get_all(name)) for name in self.headers})
        pages = {"/": os.environ.get("VERSION", "0").encode(), "/page": PAGE}
        body = pages.get(self.path, json.dumps(request).encode())
        self.send_response(500 if self.path == "/fail" else 200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        while fault == "body-hang" and self.path == "/":
            time.sleep(0.2)
        self.wfile.write(body)

    def simulate_fault(self):
        """Delays the request, and returns whether it fails."""
        if self.path.startswith("/sleep/"):
            time.sleep(float(self.path[7:]))
        is_check = self.path == "/health"
        while fault == ("check-hang" if is_check else "hang"):
            time.sleep(0.2)
        if is_check:
            return fault == "check-errors" or not self.headers["Host"].endswith(".example.com")
        return fault == "errors" and random.random() < 0.4

    def read_body(self):
        if not self.headers["Transfer-Encoding"]:
            return len(self.rfile.read(int(self.headers["Content-Length"] or 0)))
        total = 0
        while size := int(self.rfile.readline(), 16):
            total += len(self.rfile.read(size + 2)) - 2
        self.rfile.readline()
        return total

    def echo_socket(self):
        """Sends the message `hi`, and then returns all bytes."""
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(hashlib.sha1(key.encode()).digest()).decode())
        self.end_headers()
        self.wfile.write(b"\x81\x02hi")
        while data := self.rfile.read1(100):
            self.wfile.write(data)

    do_GET = do_POST = do_PUT = respond


http.server.ThreadingHTTPServer.request_queue_size = 1024
http.server.ThreadingHTTPServer((os.environ.get("ADDRESS", ""), int(sys.argv[1])), Handler).serve_forever()
