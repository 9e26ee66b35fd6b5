"""digests.py serve|ask: a TCP server that answers each request with a digest, and its client; both keep busy."""

import hashlib
import socket
import sys
import time
from pathlib import Path


def digest(data):
    return hashlib.pbkdf2_hmac("sha256", data, b"salt", 10_000)


port = Path("port")
if sys.argv[1] == "serve":
    with socket.create_server(("127.0.0.1", 0)) as server:
        Path("port.new").write_text(str(server.getsockname()[1]))
        Path("port.new").rename(port)
        peer, _ = server.accept()
    requests = peer.makefile("rb")
    while request := requests.read(32):
        peer.sendall(digest(request))
else:
    while not port.exists():
        time.sleep(0.05)
    peer = socket.create_connection(("127.0.0.1", int(port.read_text())))
    answers, value = peer.makefile("rb"), bytes(32)
    for _ in range(800):
        peer.sendall(value)
        expected = digest(value)
        value = answers.read(32)
        assert value == expected
    print(value.hex())
