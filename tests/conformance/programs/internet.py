"""TCP and UDP clients and servers beyond network.py: IPv6, options, shutdown, connections in progress."""

import contextlib
import errno
import os
import select
import signal
import socket
import struct
import threading
import time

from steps import calm, during, equal, eventually, main, row, say, step, turns, with_peer


def tcp_server() -> socket.socket:
    server = socket.create_server(("127.0.0.1", 0), backlog=50)
    server.settimeout(0.2)
    return server


def echo(server: socket.socket) -> None:
    """Serve connections one after another until a client sends nothing."""
    while True:
        end, _ = server.accept()
        said = False
        while data := end.recv(65536):
            said = True
            end.sendall(data)
        end.close()
        if not said:
            return


def ask(client: socket.socket, data: bytes) -> None:
    client.sendall(data)
    got = b""
    while len(got) < len(data) and (part := client.recv(65536)):
        got += part
    equal(got == data, True, "the answer")


@row("TCP to ::1 at home, made before and while away", "forks")
def loopback_6() -> None:
    server = socket.create_server(("::1", 0), family=socket.AF_INET6)

    def mover() -> None:
        server_name = server.getsockname()[:2]
        server.close()
        for turn in turns():
            with socket.create_connection(server_name, timeout=10) as client:
                ask(client, b"%d" % turn)
        socket.create_connection(server_name).close()

    with_peer(mover, lambda: echo(server))


@row("TCP to ::1 at home, made before", "forks")
def kept_6() -> None:
    server = socket.create_server(("::1", 0), family=socket.AF_INET6)

    def mover() -> None:
        with socket.create_connection(server.getsockname()[:2], timeout=10) as client:
            for turn in turns():
                ask(client, b"%d" % turn)
        socket.create_connection(server.getsockname()[:2]).close()

    with_peer(mover, lambda: echo(server))


CONNECT = "python3 -c \"import socket;s=socket.create_connection(('HOST',PORT),20);s.send(b'hi');print(s.recv(5))\""


@row("listening at [::], called by IPv4 and IPv6")
def both_families() -> None:
    server = socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    server.settimeout(20)
    port = str(server.getsockname()[1])
    while calm():
        for host in ("127.0.0.1", "::1"):
            during(CONNECT.replace("HOST", host).replace("PORT", port))
            end, _ = server.accept()
            equal(end.recv(10), b"hi")
            end.sendall(b"yo"), end.close()


@row("options of TCP sockets are kept", "forks")
def options() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    wanted = [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 77),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 11),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4),
        (socket.SOL_SOCKET, socket.SO_REUSEADDR, 1),
        (socket.IPPROTO_IP, socket.IP_TTL, 33),
        (socket.IPPROTO_IP, socket.IP_TOS, 16),
    ]

    def mover() -> None:
        with socket.create_connection(server.getsockname(), timeout=10) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 50000)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 60000)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 5))
            for level, option, value in wanted:
                client.setsockopt(level, option, value)

            def seen() -> list[object]:
                values: list[object] = [client.getsockopt(level, option) for level, option, _ in wanted]
                values += [client.getsockopt(socket.SOL_SOCKET, one) for one in (socket.SO_RCVBUF, socket.SO_SNDBUF)]
                return [*values, client.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8)]

            before = seen()
            for turn in turns():
                equal(seen(), before)
                ask(client, b"%d" % turn)
        socket.create_connection(server.getsockname()).close()

    with_peer(mover, lambda: echo(server))


@row("calls that wait to be accepted during a move, with what they have said", "forks")
def unaccepted() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    server.settimeout(20)
    gate_out, gate_in = os.pipe()
    done_out, done_in = os.pipe()

    def mover() -> None:
        os.close(gate_out), os.close(done_in)
        while calm():
            os.write(gate_in, b"x")
            os.read(done_out, 1)
            step()
            for _ in range(3):
                end, _ = server.accept()
                end.settimeout(20)
                equal(end.recv(5), b"hello")
                end.sendall(b"you")
                equal(end.recv(5), b"")
                end.close()

    def peer() -> None:
        os.close(gate_in), os.close(done_out)
        name = server.getsockname()
        server.close()
        while os.read(gate_out, 1):
            calls = [socket.create_connection(name, timeout=20) for _ in range(3)]
            for call in calls:
                call.sendall(b"hello")
            select.select([], [], [], 0.2)
            os.write(done_in, b"x")
            for call in calls:
                try:
                    if call.recv(10) != b"you":
                        say("fail a call was not answered")
                except OSError as error:
                    say(f"fail a call: {error}")
                call.close()

    with_peer(mover, peer)


@row("a client calls again from the port of a connection that was open during a move", "forks")
def same_port() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    server.settimeout(20)
    gate_out, gate_in = os.pipe()

    def mover() -> None:
        while calm():
            os.write(gate_in, b"x")
            with server.accept()[0] as first:
                step()
                first.sendall(b"moved")
                equal(first.recv(5), b"")
            with server.accept()[0] as second:
                equal(second.recv(5), b"again")

    def peer() -> None:
        os.close(gate_in)
        name = server.getsockname()
        server.close()
        while os.read(gate_out, 1):
            with socket.socket() as first, socket.socket() as second:
                for call in first, second:
                    call.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                first.bind(("127.0.0.1", 0))  # connect() would share its port with other programs' connections
                first.connect(name)
                second.bind(first.getsockname())
                equal(first.recv(5), b"moved")
                first.shutdown(socket.SHUT_WR)
                equal(first.recv(5), b"")
                second.connect(name)
                second.sendall(b"again")

    with_peer(mover, peer)


@row("epoll over connections, edge-triggered", "forks")
def edges() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        with socket.create_connection(server.getsockname(), timeout=10) as client:
            epoll = select.epoll()
            epoll.register(client, select.EPOLLIN | select.EPOLLET)
            for turn in turns():
                client.send(b"%d" % turn)
                equal(epoll.poll(20), [(client.fileno(), select.EPOLLIN)])
                equal(client.recv(10), b"%d" % turn)
        socket.create_connection(server.getsockname()).close()

    with_peer(mover, lambda: echo(server))


@row("a signal and a timeout in accept, recv and connect", "forks")
def interrupted() -> None:
    server = socket.create_server(("127.0.0.1", 0))

    def mover() -> None:
        got: list[int] = []
        signal.signal(signal.SIGALRM, lambda number, frame: got.append(number))
        own = socket.create_server(("127.0.0.1", 0))
        with socket.create_connection(server.getsockname(), timeout=10) as client:
            client.settimeout(0.5)
            own.settimeout(0.5)
            for turn in turns():
                for call in (own.accept, lambda: client.recv(10)):
                    try:
                        call()
                        raise AssertionError("somebody is there")
                    except TimeoutError:
                        pass
                ask(client, b"%d" % turn)
        socket.create_connection(server.getsockname()).close()

    with_peer(mover, lambda: echo(server))


@row("a server with threads that is asked without a pause", "forks")
def threaded() -> None:
    server = socket.create_server(("127.0.0.1", 0), backlog=50)
    gate_out, gate_in = os.pipe()
    calls = 3

    def serve(end: socket.socket) -> None:
        with end:
            while data := end.recv(1000):
                end.sendall(data * 100)

    def accept() -> None:
        end, _ = server.accept()
        threading.Thread(target=serve, args=(end,)).start()

    def mover() -> None:
        os.close(gate_out)
        while calm():
            during()
            for _ in range(60):
                accept()
        os.write(gate_in, b"x" * calls)
        server.settimeout(2)
        with contextlib.suppress(TimeoutError):
            while True:
                accept()
        eventually(lambda: threading.active_count() == 1, "the last thread")

    def ask_on(name: tuple[str, int]) -> None:
        while not select.select([gate_out], [], [], 0)[0]:
            try:
                with socket.create_connection(name, timeout=20) as call:
                    for number in range(5):
                        call.sendall(b"%05d" % number)
                        got = b""
                        while len(got) < 500 and (part := call.recv(65536)):
                            got += part
                        equal(got, b"%05d" % number * 100)
            except (OSError, AssertionError) as error:
                say(f"fail a call: {error}")
                return

    def peer() -> None:
        name = server.getsockname()
        server.close()
        asking = [threading.Thread(target=ask_on, args=(name,)) for _ in range(calls)]
        for one in asking:
            one.start()
        for one in asking:
            one.join()

    with_peer(mover, peer)


@row("connections with itself, made at every place and kept to the next")
def with_itself() -> None:
    kept: list[tuple[socket.socket, socket.socket]] = []
    for _ in turns():
        for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            with socket.create_server((host, 0), family=family) as server:
                client = socket.create_connection(server.getsockname()[:2], timeout=20)
                kept.append((client, server.accept()[0]))
        for left, right in kept:
            left.sendall(b"x" * 1000), right.sendall(b"y" * 1000)
            right.settimeout(20)
            equal((len(right.recv(2000)), len(left.recv(2000))), (1000, 1000))


@row("a connection to a port where it has just stopped listening is refused")
def closed() -> None:
    server = tcp_server()
    for _ in turns():
        for _ in range(20):
            address = server.getsockname()
            server.close()
            with socket.socket() as client:
                equal(client.connect_ex(address), errno.ECONNREFUSED)
            server = tcp_server()


@row("calls that do not wait hear later that they were refused, and can be made again")
def refused_later() -> None:
    nobody = ("127.0.0.1", 1)
    with socket.socket() as kept:
        while calm():
            during()
            end = time.monotonic() + 1
            while time.monotonic() < end:
                with socket.socket() as client:
                    client.bind(("127.0.0.1", 0))
                    client.setblocking(False)
                    error = client.connect_ex(nobody)
                    if error == errno.EINPROGRESS:
                        select.select([], [client], [])
                        time.sleep(0.01)
                        error = client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    equal(error, errno.ECONNREFUSED)
                time.sleep(0.01)
            equal(kept.connect_ex(nobody), errno.ECONNREFUSED)


@row("that calls were refused is heard after the next move")
def refused_before() -> None:
    clients: list[socket.socket] = []
    for _ in turns():
        for client in clients:
            if client.family == socket.AF_INET6:
                select.select([], [client], [], 20)
            equal(client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR), errno.ECONNREFUSED)
            client.close()
        clients = [socket.socket(family) for family in (socket.AF_INET, socket.AF_INET6)]
        for client, host in zip(clients, ("127.0.0.1", "::1"), strict=True):
            client.setblocking(False)
            equal(client.connect_ex((host, 1)), errno.EINPROGRESS)
            select.select([], [client], [], 20)


@row("a server and its clients in one process, without a pause")
def busy_with_itself() -> None:
    server = tcp_server()
    over = threading.Event()
    errors: list[str] = []

    def serve(end: socket.socket) -> None:
        with end:
            while data := end.recv(1000):
                end.sendall(data)

    def accept() -> None:
        while any(caller.is_alive() for caller in callers):  # a client may still connect after `over`
            with contextlib.suppress(TimeoutError):
                end, _ = server.accept()
                end.settimeout(20)
                threading.Thread(target=serve, args=(end,)).start()

    def call() -> None:
        while not over.is_set() and not errors:
            try:
                with socket.create_connection(server.getsockname(), timeout=20) as client:
                    ask(client, b"hello")
                    ask(client, os.urandom(3000))
            except (OSError, AssertionError) as error:
                errors.append(repr(error))

    callers = [threading.Thread(target=call) for _ in range(2)]
    threads = [*callers, threading.Thread(target=accept)]
    for thread in threads:
        thread.start()
    try:
        for _ in turns():
            equal(errors, [])
            select.select([], [], [], 0.3)
    finally:
        over.set()
    for thread in threads:
        thread.join()
    equal(errors, [])


if __name__ == "__main__":
    main()
