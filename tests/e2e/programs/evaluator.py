"""Runs each input line as Python, and answers with the value of its last expression or with its exception."""

import ast
import ctypes
import os
import select
import socket
import struct
import sys

libc = ctypes.CDLL(None)


def events(fd, count):
    """The masks and names of the next `count` inotify events."""
    found = []
    while len(found) < count and select.select([fd], [], [], 30)[0]:
        data = os.read(fd, 65536)
        while data:
            _, mask, _, length = struct.unpack_from("iIII", data)
            found.append((mask, data[16 : 16 + length].rstrip(b"\0").decode()))
            data = data[16 + length :]
    return found


def connected_pair(host):
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as server:
        return socket.create_connection(server.getsockname()[:2]), server.accept()[0]


def late_bytes(sender, receiver):
    """How many of 50 bytes cannot be read as soon as they have been sent."""
    late = 0
    sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for _ in range(50):
        sender.send(b"x")
        late += not select.select([receiver], [], [], 0)[0]
        receiver.recv(1)
    return late


print("ready", flush=True)
for line in sys.stdin:
    *statements, last = ast.parse(line).body
    try:
        exec(compile(ast.Module(statements, []), "input", "exec"))
        print(eval(compile(ast.Expression(last.value), "input", "eval")), flush=True)
    except OSError as error:
        print(error, flush=True)
