"""Calls itself over TCP twice a second, and says whether it can have IPv6.  SIGUSR2: bar a restore in place."""

import signal
import socket
import subprocess
import time

children: list[subprocess.Popen[bytes]] = []


def start_child(*_: object) -> None:
    children.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL))
    with socket.create_server(("127.0.0.1", 0)) as own:
        socket.create_connection(own.getsockname()).detach(), own.accept()[0].detach()


def family() -> socket.AddressFamily:
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return socket.AF_INET
    return socket.AF_INET6


signal.signal(signal.SIGUSR2, start_child)
with socket.create_server(("127.0.0.1", 0)) as server:
    while True:
        with socket.create_connection(server.getsockname()) as caller, server.accept()[0] as called:
            caller.sendall(b"hello")
            assert called.recv(5) == b"hello"
        print(family().name, f"children={len(children)}", flush=True)
        time.sleep(0.5)
