"""Forking servers, at home and away, under continuous requests from clients at home."""

import contextlib
import errno
import os
import select
import signal
import socket
import socketserver
import threading
import time
from collections.abc import Callable

from steps import calm, during, equal, main, row, say, step, turns, with_peer


def ask_on(name: tuple[str, int], gate: int) -> None:
    """Send requests to an echo server until `gate` becomes readable."""
    while not select.select([gate], [], [], 0)[0]:
        try:
            with socket.create_connection(name, timeout=30) as call:
                for number in range(3):
                    call.sendall(b"%05d" % number * 200)
                    got = b""
                    while len(got) < 1000 and (part := call.recv(65536)):
                        got += part
                    if got != b"%05d" % number * 200:
                        say(f"fail a call: {len(got)} bytes came back")
                        return
        except OSError as error:
            say(f"fail a call: {error}")
            return


def served(serve: Callable[[socket.socket], None]) -> None:
    """`serve` accepts for ever in a process that is moved, while clients send it requests."""
    server = socket.create_server(("127.0.0.1", 0), backlog=50)
    gate_out, gate_in = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(gate_out), os.close(gate_in)
        os.setpgid(0, 0)
        with contextlib.suppress(KeyboardInterrupt):
            serve(server)
        os._exit(0)
    say(f"ready {child}")
    name = server.getsockname()
    server.close()
    asking = [threading.Thread(target=ask_on, args=(name, gate_out)) for _ in range(3)]
    for one in asking:
        one.start()
    while step():
        select.select([], [], [], 0.5)
    os.write(gate_in, b"x")
    for one in asking:
        one.join()
    os.killpg(child, signal.SIGKILL)
    os.waitpid(child, 0)


class Echo(socketserver.BaseRequestHandler):
    """Echo what is received."""

    def handle(self) -> None:
        while data := self.request.recv(1000):
            self.request.sendall(data)


@row("a server that forks for every call", "forks")
def forking() -> None:
    def serve(sock: socket.socket) -> None:
        server = socketserver.ForkingTCPServer(("127.0.0.1", 0), Echo, bind_and_activate=False)
        server.socket = sock
        server.serve_forever()

    served(serve)


@row("a server whose worker processes accept at one socket", "forks")
def workers() -> None:
    def serve(sock: socket.socket) -> None:
        for _ in range(3):
            if os.fork() == 0:
                break
        while True:
            end, _ = sock.accept()
            with end:
                while data := end.recv(1000):
                    end.sendall(data)

    served(serve)


@row("servers that it has started on any node, also during a move and after a return, get connections")
def begun_everywhere() -> None:
    servers: dict[str, socket.socket] = {}

    def call(name: str) -> None:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(name)
            end, _ = servers[name].accept()
            with end:
                end.sendall(name.encode())
                equal(client.recv(100), name.encode())

    child = 0
    while calm():
        during()
        end_s = time.monotonic() + 1
        while time.monotonic() < end_s:
            name = f"server{len(servers)}"
            servers[name] = server = socket.socket(socket.AF_UNIX)
            server.bind(name)
            server.listen()
            time.sleep(0.01)
            call(name)
        if not (child := child or os.fork()):
            signal.pause()
        for name in servers:
            call(name)
    os.kill(child, signal.SIGKILL)


@row("a port that the kernel chooses is none that another program has at home, or it has itself", "forks")
def chosen_ports() -> None:
    others = [socket.create_server(("127.0.0.1", 0)) for _ in range(300)]
    taken = {one.getsockname()[1] for one in others}

    def mover() -> None:
        for one in others:
            one.close()
        for _ in turns():
            with contextlib.ExitStack() as stack:
                ports = []
                for family, host in [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::")] * 50:
                    sock = stack.enter_context(socket.socket(family))
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    sock.bind((host, 0))
                    sock.listen()
                    equal((sock.getsockname()[0], sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)), (host, 1))
                    ports.append(sock.getsockname()[1])
                equal(taken.intersection(ports), set(), "what others have")
                equal(len(set(ports)), len(ports), "the number of different ports")

    with_peer(mover, lambda: None)


@row("a port that another program has at home is taken, and one of its own is free when it has closed it", "forks")
def port_taken() -> None:
    kinds = socket.SOCK_STREAM, socket.SOCK_DGRAM

    def bound(kind: int, address: tuple[str, int], *options: int) -> socket.socket:
        sock = socket.socket(socket.AF_INET, kind)
        for option in options:
            sock.setsockopt(socket.SOL_SOCKET, option, 1)
        sock.bind(address)
        if kind == socket.SOCK_STREAM:
            sock.listen()
        return sock

    def refusal(kind: int, address: tuple[str, int]) -> int | None:
        try:
            bound(kind, address, socket.SO_REUSEADDR).close()
        except OSError as error:
            return error.errno
        return None

    theirs = {kind: bound(kind, ("127.0.0.1", 0)) for kind in kinds}
    for_all = bound(socket.SOCK_STREAM, ("127.0.0.1", 0), socket.SO_REUSEPORT)

    def mover() -> None:
        ports, shared = {kind: sock.getsockname()[1] for kind, sock in theirs.items()}, for_all.getsockname()
        for sock in (*theirs.values(), for_all):
            sock.close()
        own = {kind: bound(kind, ("127.0.0.1", 0)) for kind in kinds}
        for _ in turns():
            for kind in kinds:
                for host in ("127.0.0.1", "0.0.0.0"):
                    equal(refusal(kind, (host, ports[kind])), errno.EADDRINUSE)
                bound(kind, ("127.0.0.2", ports[kind])).close()
                address = own[kind].getsockname()
                own[kind].close()
                own[kind] = bound(kind, address)
            bound(socket.SOCK_STREAM, shared, socket.SO_REUSEPORT).close()

    with_peer(mover, lambda: None)


if __name__ == "__main__":
    main()
