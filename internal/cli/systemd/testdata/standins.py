"""Stand-ins for a machine without a network: a hub that serves /opt/model, and a wheel named vllm with this file."""

import hashlib
import json
import os
import shutil
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from zipfile import ZipFile


class Handler(BaseHTTPRequestHandler):
    def send(self, body: object, status: int = 200) -> None:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


class Hub(Handler):
    def do_GET(self) -> None:
        files = {path.name: path.read_bytes() for path in Path("/opt/model").iterdir()}
        tree = [
            {"type": "file", "path": name, "size": len(data), "lfs": {"oid": hashlib.sha256(data).hexdigest()}}
            for name, data in files.items()
        ]
        self.send(tree if "/tree/" in self.path else files.get(Path(self.path).name, {"sha": "0" * 40}))


class Engine(Handler):
    def do_GET(self) -> None:
        self.send({}, 200 if self.headers["Authorization"] else 401)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send({"choices": [{"message": {"content": f"Hello from {shutil.which('ninja')}"}}]})


def engine() -> None:
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Engine).serve_forever()


if __name__ == "__main__":
    with ZipFile(Path(__file__).with_name("vllm-0.36.0-py3-none-any.whl"), "w") as wheel:
        wheel.write(__file__, "standins.py")
        for file, text in {
            "METADATA": "Metadata-Version: 2.1\nName: vllm\nVersion: 0.36.0\n",
            "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
            "RECORD": "",
            "entry_points.txt": "[console_scripts]\nvllm = standins:engine\nninja = standins:engine\n",
        }.items():
            wheel.writestr(f"vllm-0.36.0.dist-info/{file}", text)
    ThreadingHTTPServer(("127.0.0.1", 8000), Hub).serve_forever()
