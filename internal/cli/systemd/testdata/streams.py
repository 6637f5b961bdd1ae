"""An engine that streams or leaks, and with a key as its argument a client that streams until the file stop exists."""

import json
import os
import sys
import time
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import Request, urlopen

TOKENS = 40


class Engine(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        leak = []
        while self.path == "/leak":
            leak.append(b"x" * (20 << 20))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % os.getpid())

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for _ in range(TOKENS):
            time.sleep(0.1)
            self.wfile.write(b'data: {"choices":[{"delta":{"content":"x"}}]}\n\n')
        self.wfile.write(b"data: [DONE]\n\n")


def stream(key: str, model: str) -> None:
    body = json.dumps({"model": model, "stream": True}).encode()
    request = Request("http://127.0.0.1:8470/v1/chat/completions", body, {"Authorization": "Bearer " + key})
    while not Path("stop").exists():
        try:
            text = urlopen(request).read()
        except (OSError, HTTPException) as error:
            text = repr(error).encode()
        print("whole" if text.count(b"delta") == TOKENS and b"[DONE]" in text else f"lost {text[-200:]!r}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        stream(*sys.argv[1:])
    else:
        ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Engine).serve_forever()
