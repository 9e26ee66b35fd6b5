"""States of sockets."""

import contextlib
import ctypes
import fcntl
import hashlib
import os
import select
import socket
import struct
import sys
import tempfile
import threading
import time

from job_steps import (
    fork,
    libc,
    need_home,
    orphan,
    say,
    start_orphan,
)


def unread_connections() -> None:
    """As gpg-agent: a daemon needs home before it has accepted its client.  A second client has an answer unread."""
    start_orphan()
    with tempfile.TemporaryDirectory() as directory:
        server, early, late = (socket.socket(socket.AF_UNIX) for _ in range(3))
        server.bind(f"{directory}/socket")
        server.listen()
        early.connect(server.getsockname())
        accepted = server.accept()[0]
        accepted.send(b"unread")
        late.connect(server.getsockname())
        late.send(b"unaccepted")
        select.select([early], [], [])
        select.select([server], [], [])
        early.shutdown(socket.SHUT_WR)
        need_home()
        with contextlib.suppress(BrokenPipeError):
            say("sent after shutdown", early.send(b"x"))
        socket.send_fds(accepted, [b", later"], [1])
        accepted.close()
        late.shutdown(socket.SHUT_WR)
        say(early.recv(6), early.getpeername() == server.getsockname())
        data, (fd,), _, _ = socket.recv_fds(early, 99, 1)
        say(data, os.path.sameopenfile(fd, 1), early.recv(1))
        with server.accept()[0] as second:
            say(second.recv(99), second.recv(1), second.send(b"answer"))
        say(late.recv(99), late.recv(1))


def flood(sock: socket.socket) -> int:
    """Send the start of STREAM until all buffers are full, and return its length."""
    sent = 0
    while sent < len(STREAM) and select.select([], [sock], [], 0.3)[1]:
        sent += sock.send(STREAM[sent : sent + 65536], socket.MSG_DONTWAIT)
    return sent


def read_to_end(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(1 << 20), b""))


def tcp_to_itself() -> None:
    """One connection is full and half closed, one has lost its peer, one is not accepted, and one is from home."""
    start_orphan()
    for end in EARLY_ENDS:
        end.send(b"early")
    for end in EARLY_ENDS:
        select.select([end], [], [])
    server = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True)
    port = server.getsockname()[1]
    full, accepted = socket.create_connection(("127.0.0.1", port)), server.accept()[0]
    sent, names = flood(full), (full.getsockname(), full.getpeername(), accepted.getpeername())
    full.shutdown(socket.SHUT_WR)
    accepted.send(b"back")
    with socket.create_connection(("::1", port)) as closed:
        left = server.accept()[0]
        closed.send(b"last")
    late = socket.create_connection(("127.0.0.1", port))
    need_home()
    say(names == (full.getsockname(), full.getpeername(), accepted.getpeername()), read_to_end(left))
    say(read_to_end(accepted) == STREAM[:sent], accepted.send(b" again"), accepted.close(), read_to_end(full))
    say(server.accept()[0].send(b"late"), read_to_end(late))
    say(EARLY_ENDS[0].send(b"later"), EARLY_ENDS[0].recv(5), EARLY_ENDS[1].recv(10, socket.MSG_WAITALL))


def tcp_unread() -> None:
    """All buffers are full in both directions.  The peer is at home, and answers with a digest of what it has got."""
    start_orphan()
    sock = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
    sent, names = flood(sock), (sock.getsockname(), sock.getpeername())
    need_home()
    say(names == (sock.getsockname(), sock.getpeername()), sock.recv(len(STREAM), socket.MSG_WAITALL) == STREAM)
    sock.shutdown(socket.SHUT_WR)
    say(read_to_end(sock) == hashlib.sha256(STREAM[:sent]).digest())


def tcp_peer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        say(server.getsockname()[1])
        while sock := server.accept()[0]:
            with sock:
                sock.sendall(STREAM)
                sock.sendall(hashlib.sha256(read_to_end(sock)).digest())


def tcp_unaccepted() -> None:
    """Of three clients of its own, one has sent nothing, one has sent a request, and one has closed."""
    start_orphan()
    server = socket.create_server(("127.0.0.1", 0))
    silent, asking, closed = (socket.create_connection(server.getsockname()) for _ in range(3))
    asking.send(b"request"), asking.shutdown(socket.SHUT_WR), closed.send(b"last"), closed.close()
    need_home()
    (first, one), (second, other), (third, _) = (server.accept() for _ in range(3))
    say((one, other) == (silent.getsockname(), asking.getsockname()), os.get_blocking(asking.fileno()))
    say(read_to_end(second), read_to_end(third), first.send(b"1"), second.send(b"2"), silent.recv(9), asking.recv(9))


def tcp_over_a_frame() -> None:
    """Its connections to itself hold more than one message between shims can."""
    start_orphan()
    server, filled = socket.create_server(("127.0.0.1", 0)), []
    while sum(sent for _, _, sent in filled) < 20 << 20:
        client = socket.create_connection(server.getsockname())
        filled.append((client, server.accept()[0], flood(client)))
    need_home()
    say(all(end.recv(sent, socket.MSG_WAITALL) == STREAM[:sent] for _, end, sent in filled))


def packets() -> None:
    """Packets wait in a pair, and from a peer that has gone.  Then it listens for packets."""
    start_orphan()
    pairs = [socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(2)]
    for sender, _ in pairs:
        sender.send(b"one"), sender.send(b""), sender.send(b"two")
    pairs[-1][0].close()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.bind(tempfile.mktemp())
        server.listen()
        need_home()
    say([[receiver.recv(9) for _ in range(3)] for _, receiver in pairs])


def packets_from_home() -> None:
    """It inherits a connection and a listener.  Its parent sends packets to both."""
    start_orphan()
    connection, server = (socket.socket(fileno=int(fd)) for fd in sys.argv[2:])
    connection.send(b"go")
    select.select([connection], [], []), select.select([server], [], [])
    need_home()
    say([connection.recv(9) for _ in range(3)], connection.send(b"back"), connection.recv(9))
    with server.accept()[0] as second:
        say(second.recv(9), second.recv(9))


def forkserver() -> None:
    """As Python's: a client passes a pipe before the server has accepted it.  Another client only sends data."""
    server, passing, plain = (socket.socket(socket.AF_UNIX) for _ in range(3))
    server.bind(tempfile.mktemp())
    server.listen()
    plain.connect(server.getsockname()), plain.send(b"plain"), passing.connect(server.getsockname())
    reader, writer = os.pipe()
    socket.send_fds(passing, [b"pipe"], [writer])
    os.close(writer), passing.close()
    start_orphan()
    need_home()
    for data, fds, _, _ in [socket.recv_fds(server.accept()[0], 9, 9) for _ in range(2)]:
        say(data, [(os.write(fd, b"x"), os.close(fd)) for fd in fds])
    say(os.read(reader, 9), os.read(reader, 9))


def busy_server() -> None:
    """Clients at home call faster than a thread accepts them."""

    def serve() -> None:
        while server.accept()[0].close() is None:
            if select.select([server], [], [], 0)[0]:
                queued.set()
            time.sleep(0.05)

    server, queued = socket.create_server(("127.0.0.1", 0), backlog=32), threading.Event()
    threading.Thread(target=serve, daemon=True).start()
    say(server.getsockname()[1])
    queued.wait()
    libc.getpriority(os.PRIO_USER, 0)  # os.getpriority would keep the GIL
    need_home()


def interfaces() -> None:
    with socket.socket() as sock:
        listed = ctypes.create_string_buffer(4000)
        size, _ = struct.unpack("iP", fcntl.ioctl(sock, 0x8912, struct.pack("iP", 4000, ctypes.addressof(listed))))
    say([(name, socket.if_nametoindex(name)) for _, name in socket.if_nameindex()], listed.raw[:size].hex())
    say("home")


def tcp_unsent() -> None:
    """Clients of its own have sent more than their peers hold.  Two are not accepted, and two have closed."""
    start_orphan()
    server = socket.create_server(("127.0.0.1", 0))
    clients = [socket.create_connection(server.getsockname()) for _ in range(2)]
    counts = [flood(client) for client in clients]
    closed, accepted = tcp_pair()
    sent = flood(closed)
    clients[1].close(), closed.close()
    need_home()
    say(read_to_end(accepted) == STREAM[:sent])
    clients[0].shutdown(socket.SHUT_WR)
    say([read_to_end(server.accept()[0]) == STREAM[:count] for count in counts])


def start_neighbour() -> socket.socket:
    """Fork a process that stays at home.  It evaluates each expression that is sent on the returned socket."""

    def evaluate() -> None:
        near.close()
        while line := far.recv(999):
            far.send(repr(eval(line, globals())).encode())

    near, far = socket.socketpair(type=socket.SOCK_SEQPACKET)
    os.waitpid(fork("parent", orphan(evaluate)), 0)
    far.close()
    return near


def at_home(expression: str):
    NEIGHBOUR.send(expression.encode())
    return eval(NEIGHBOUR.recv(999))


def call(name: str, port: int) -> tuple[str, int]:
    CLIENTS[name] = socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.9", 0))
    return CLIENTS[name].getsockname()


def is_refused(port: int) -> bool:
    with socket.socket() as sock:
        return bool(sock.connect_ex(("127.0.0.1", port)))


def tcp_clients() -> None:
    """Clients at home wait at a listener from before the move, and at a new one, where one of its own waits too."""
    start_orphan()
    new = socket.create_server(("127.0.0.1", 0))
    ports = [server.getsockname()[1] for server in (OLD_SERVER, new)]
    own = socket.create_connection(new.getsockname())
    names = [at_home(f"call('{name}', {port})") for name, port in zip(("full", "closed"), ports, strict=True)]
    sent = at_home("flood(CLIENTS['full'])")
    at_home("CLIENTS['closed'].send(b'last'), CLIENTS['closed'].close()"), own.send(b"own"), own.close()
    OLD_SET.poll()
    need_home()
    say(OLD_SET.poll() == [(OLD_SERVER.fileno(), select.EPOLLIN)])
    full, name = OLD_SERVER.accept()
    say(name[:2] == (f"::ffff:{names[0][0]}", names[0][1]), full.recv(sent, socket.MSG_WAITALL) == STREAM[:sent])
    say(full.send(b"back"), full.close(), at_home("read_to_end(CLIENTS['full'])"))
    say(sorted((read_to_end(sock), name == names[1]) for sock, name in (new.accept(), new.accept())))
    say(at_home(f"call('late', {ports[1]})") == new.accept()[1])
    new.close()
    while not at_home(f"is_refused({ports[1]})"):
        time.sleep(0.01)


def tcp_shared_listener() -> None:
    """It has polled a listener that a process at home shares.  That process gets the next client."""
    start_orphan()
    first = at_home(f"call('first', {(port := OLD_SERVER.getsockname()[1])})")
    select.select([OLD_SERVER], [], [])
    need_home()
    say(next_client() == first[1], at_home(f"call('second', {port})[1] == next_client()"))
    say(at_home(f"call('third', {port})")[1] == next_client())


def next_client() -> int:
    select.select([OLD_SERVER], [], [])
    return OLD_SERVER.accept()[1][1]


def full_listener() -> int:
    """Add a listener whose backlog is full to CLIENTS, and return its port."""
    server = socket.create_server(("127.0.0.1", 0), backlog=0)
    CLIENTS[port := server.getsockname()[1]] = server
    call(f"first of {port}", port), select.select([server], [], [])
    return port


def second_client(port: int) -> tuple[int, bytes]:
    CLIENTS[port].accept()
    sock, (_, client_port) = CLIENTS[port].accept()
    sock.send(b"hello")
    return client_port, sock.recv(9)


def connecting() -> None:
    """It connects to full listeners: one at home without blocking, one at home from a thread, and one of its own."""
    start_orphan()
    ports = at_home("full_listener()"), at_home("full_listener()"), full_listener()
    mapped, blocking, own = clients = socket.socket(socket.AF_INET6), socket.socket(), socket.socket()
    for sock, address in ((mapped, ("::ffff:127.0.0.1", ports[0])), (own, ("127.0.0.1", ports[2]))):
        sock.setblocking(False), say(os.strerror(sock.connect_ex(address)))
    threading.Thread(target=lambda: say("connected", blocking.connect_ex(("127.0.0.1", ports[1])))).start()
    while blocking.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) != b"\2":  # SYN_SENT
        time.sleep(0.01)
    names = [sock.getsockname() for sock in clients]
    need_home()
    say(select.select([], clients, [], 0)[1], [os.get_blocking(sock.fileno()) for sock in clients])
    for sock, name, port in zip(clients, names, ports, strict=True):
        threading.Thread(target=lambda s=sock: (select.select([s], [], []), s.send(s.recv(9).upper()))).start()
        client_port, answer = second_client(port) if sock is own else at_home(f"second_client({port})")
        say(client_port == name[1], sock.getsockname() == name, answer)


def shared_sockets() -> None:
    """It has peeked at connections that a process at home reads too, and goes on using after they are closed here."""
    start_orphan()
    for at, (sock, _) in enumerate(PAIRS):
        at_home(f"[PAIRS[{at}][1].send(word) for word in (b'one', b'two', b'six')]")
        sock.recv(3, socket.MSG_PEEK)
    need_home()
    for at, (sock, _) in enumerate(PAIRS):
        say(at, sock.recv(3), at_home(f"PAIRS[{at}][0].recv(3)"), sock.recv(3), sock.send(b"out"), sock.close())
        say(at, at_home(f"PAIRS[{at}][1].recv(3), PAIRS[{at}][0].send(b'on'), PAIRS[{at}][1].recv(3)"))


def shared_sockets_closed() -> None:
    """It closes connections that a process at home goes on using."""
    for at, (sock, _) in enumerate(PAIRS):
        sock.send(b"out"), sock.close()
        say(at, at_home(f"PAIRS[{at}][1].recv(3)"))
    need_home()
    say(at_home("[(near.send(b'on'), far.recv(2)) for near, far in PAIRS]"))


def shut_and_close() -> None:
    """The shutdown waits behind unread data, so no shim sees it before the close."""
    for at, (sock, _) in enumerate(PAIRS[1:], 1):
        sent = flood(sock)
        sock.shutdown(socket.SHUT_WR), sock.close()
        say(at, at_home(f"read_to_end(PAIRS[{at}][1]) == STREAM[:{sent}]"))


def shared_sockets_shut() -> None:
    """A shutdown ends a connection for all, although it closes that at once."""
    shut_and_close()
    need_home()


def shared_sockets_shut_at_home() -> None:
    """The same for connections that were replaced at its return."""
    os.register_at_fork(after_in_child=lambda: [sock.close() for sock, _ in PAIRS])
    start_orphan()
    at_home("[far.send(b'in') for _, far in PAIRS[1:]]")
    for sock, _ in PAIRS[1:]:
        sock.recv(2, socket.MSG_PEEK)
    need_home()
    say([sock.recv(2) for sock, _ in PAIRS[1:]])
    shut_and_close()


def shared_sockets_left() -> None:
    """The process at home has closed them too, so their peers see the end."""
    at_home("[near.close() for near, _ in PAIRS]")
    for sock, _ in PAIRS[1:]:
        sock.send(b"out"), sock.close()
    say(at_home("[read_to_end(far) for _, far in PAIRS[1:]]"))
    need_home()


def polled_socket() -> None:
    """It polls descriptor 3, and reads less than there is.  Its parent reads the rest."""
    start_orphan()
    select.select([3], [], [])
    say(os.read(3, 4))
    need_home()


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return socket.create_connection(listener.getsockname()), listener.accept()[0]


if sys.argv[1].startswith(("tcp_", "shared_sockets_shut")):
    STREAM = hashlib.shake_128().digest(24 << 20)
if sys.argv[1] == "tcp_to_itself":
    EARLY_ENDS = tcp_pair()
CLIENTS = {}
if sys.argv[1] == "connecting":
    NEIGHBOUR = start_neighbour()
if sys.argv[1] == "tcp_clients":
    NEIGHBOUR = start_neighbour()
    OLD_SERVER, OLD_SET = socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True), select.epoll()
    OLD_SET.register(OLD_SERVER, select.EPOLLIN)
if sys.argv[1] == "tcp_shared_listener":
    (OLD_SERVER := socket.create_server(("127.0.0.1", 0))).setblocking(False)
    NEIGHBOUR = start_neighbour()
if sys.argv[1].startswith("shared_sockets"):
    PAIRS = [socket.socketpair(type=socket.SOCK_SEQPACKET), socket.socketpair()]
    NEIGHBOUR = start_neighbour()
    for _, far_end in PAIRS:
        far_end.close()
