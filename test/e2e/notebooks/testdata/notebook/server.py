"""An HTTP server that keeps connections open, on a TCP port and on the Unix socket "socket"."""

import http.server
import os
import socketserver
import threading
import time


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        while os.path.exists("blocked"):  # as a CUDA call does while the GPU is lent
            time.sleep(0.5)
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *args):
        pass


unix = socketserver.ThreadingUnixStreamServer("socket", Handler)
threading.Thread(target=unix.serve_forever).start()
tcp = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{tcp.server_port}/", flush=True)
tcp.serve_forever()
