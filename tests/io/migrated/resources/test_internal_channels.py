"""Internal pipes and sockets are recreated with their unread data, which the originals keep."""

import array
import fcntl
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from migrated.linux.credentials import Credentials
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.ptrace.process_state import OpenFile
from migrated.resources.pipes.internal import RecreatedPipes, read_pipes
from migrated.resources.unix.internal import RecreatedSockets, read_sockets

OURS = Credentials(os.getuid(), os.getgid(), ())


@pytest.fixture
def held() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def _files(*numbers: int) -> list[OpenFile]:
    files = []
    for number in numbers:
        link = os.readlink(f"/proc/self/fd/{number}")
        flags = fcntl.fcntl(number, fcntl.F_GETFL)
        files.append(OpenFile(number, link, link.partition(":")[0], flags, 0, number, [], os.fstat(number).st_ino))
    return files


@pytest.mark.parametrize("flags", [0, os.O_DIRECT])
@pytest.mark.root
def test_a_pipe(held: ExitStack, flags: int) -> None:
    reader, writer = os.pipe2(flags)
    held.callback(os.close, reader)
    held.callback(os.close, writer)
    os.write(writer, b"one")
    os.write(writer, b"two")
    files = _files(reader, writer)
    channels = held.enter_context(closing(RecreatedPipes(read_pipes({os.getpid(): files}, ()), OURS)))
    ends = [channels.end_of(file) for file in files]
    assert ends[0] is not None
    assert ends[1] is not None
    os.write(ends[1], b"three")
    wanted = [b"one", b"two", b"three"] if flags else [b"onetwothree"]
    assert [os.read(ends[0], 100) for _ in wanted] == wanted
    assert os.read(reader, 100) == (b"one" if flags else b"onetwo")


def _again(held: ExitStack, *socks: socket.socket) -> list[socket.socket]:
    files = _files(*(sock.fileno() for sock in socks))
    found = read_sockets({os.getpid(): files}, (), unix_sockets())
    channels = held.enter_context(
        closing(RecreatedSockets(found, OURS, Path(held.enter_context(TemporaryDirectory()), "names")))
    )
    ends = [channels.end_of(file) for file in files]
    return [held.enter_context(socket.socket(fileno=os.dup(end))) for end in ends if end is not None]


@pytest.mark.root
def test_a_pair(held: ExitStack) -> None:
    left, right = map(held.enter_context, socket.socketpair())
    data = os.urandom(60000)
    left.sendall(data)
    right.sendall(b"back")
    right.shutdown(socket.SHUT_WR)
    left.settimeout(0)
    new_left, new_right = _again(held, left, right)
    assert new_right.recv(len(data), socket.MSG_WAITALL) == data
    assert (new_left.recv(10), new_left.recv(10)) == (b"back", b"")
    assert [os.get_blocking(one.fileno()) for one in (new_left, new_right)] == [False, True]
    assert left.recv(10) == b"back"


@pytest.mark.root
def test_empty_packets_are_found_twice_or_the_socket_is_left_out(held: ExitStack) -> None:
    left, right = map(held.enter_context, socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK))
    packets = [b"", b"a", b""]
    assert list(map(left.send, packets)) == [0, 1, 0]
    for _ in range(2):
        _, new_right = _again(held, left, right)
        assert [new_right.recv(9) for _ in packets] == packets
    left.shutdown(socket.SHUT_WR)
    assert _again(held, left, right) == []
    assert [right.recv(9) for _ in packets] == packets
    assert len(_again(held, left, right)) == 2


@pytest.mark.root
def test_a_pair_whose_other_end_is_closed(held: ExitStack) -> None:
    left, right = map(held.enter_context, socket.socketpair())
    right.sendall(b"last words")
    right.close()
    (new,) = _again(held, left)
    assert (new.recv(20), new.recv(20)) == (b"last words", b"")
    with pytest.raises(BrokenPipeError):
        new.send(b"x")


def test_descriptors_in_flight_are_not_lost(held: ExitStack) -> None:
    left, right = map(held.enter_context, socket.socketpair())
    left.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [0]))])
    assert _again(held, left, right) == []
