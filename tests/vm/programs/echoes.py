"""Calls itself over TCP twice a second, and says whether it can have IPv6."""

import socket
import time


def family() -> socket.AddressFamily:
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return socket.AF_INET
    return socket.AF_INET6


with socket.create_server(("127.0.0.1", 0)) as server:
    while True:
        with socket.create_connection(server.getsockname()) as caller, server.accept()[0] as called:
            caller.sendall(b"hello")
            assert called.recv(5) == b"hello"
        print(family().name, flush=True)
        time.sleep(0.5)
