"""Write-behind acknowledges writes early, without any visible difference."""

import asyncio
import errno
import os
import signal
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.mfs.client.connection import LAZY_S, ProxyConnection
from migrated.mfs.client.order_gate import PlainGate
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Notify, Opcode
from migrated.mfs.protocol.fuse_structs import CREATE_IN, FLUSH_IN, REPLY_HEADER, WRITE_IN
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification, request, split_messages
from migrated.mfs.protocol.sequence import Counts, Order
from migrated.mfs.protocol.write_behind import ANSWERED, WriteBehind, done
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.session import ServerSession
from migrated.wire.write_barrier import WriteBarrier
from tests.support.mfs_ends import Ends
from tests.support.mfs_lab import AWAY, HOME, Lab, in_child, in_lab, mounted

HANDLE = 7


@pytest.mark.root
@pytest.mark.fuse
@pytest.mark.parametrize(("uid", "mode"), [(0, 0o4777), (1234, 0o777)], ids=["root", "an ordinary user"])
def test_writes_do_not_wait_for_home(tmp_path: Path, uid: int, mode: int) -> None:
    def work(lab: Lab) -> None:
        with open(AWAY / "file", "wb", buffering=0) as file:
            file.write(b"first ")
            os.kill(lab.server_pid, signal.SIGSTOP)
            (HOME / "file").chmod(0o4777)
            os.seteuid(uid)
            for number in range(200):
                file.write(b"%d " % number)
            os.seteuid(0)
            assert (HOME / "file").stat().st_size < 100
            os.kill(lab.server_pid, signal.SIGCONT)
        assert (AWAY / "file").read_text().split() == ["first", *map(str, range(200))]  # the read follows the writes
        assert (HOME / "file").read_text().split() == ["first", *map(str, range(200))]
        assert (HOME / "file").stat().st_mode & 0o7777 == mode

    def inside() -> None:
        with mounted(options=ServerConfig(ServerMode.BODY)) as lab:
            work(lab)

    in_lab(tmp_path, inside)


def write(offset: int, data: bytes, flags: int = 0, unique: int = 2) -> memoryview:
    body = WRITE_IN.pack(HANDLE, offset, len(data), 0, 0, flags) + data
    return memoryview(bytearray(request(Opcode.WRITE, unique, 1, body)))


def with_credit(order: Order, size: int = 1 << 20) -> WriteBehind:
    ahead = WriteBehind(order)
    ahead.record(memoryview(notification(Extension.CREDIT, struct.pack("=QQ", HANDLE, size))), now=0.0)
    return ahead


def test_what_home_must_answer() -> None:
    order = Order()
    assert not WriteBehind(order).answer(2, write(0, b"data"), 0.0), "no credit"
    assert with_credit(order).answer(2, write(0, b"data"), 0.1)
    assert not with_credit(order).answer(2, write(0, b"data"), 9.0), "an old one"
    assert not with_credit(order, 3).answer(2, write(0, b"data"), 0.1), "more than there is room for"
    assert with_credit(order).answer(2, write(0, bytes(256 << 10)), 0.1), "a large one"
    assert not with_credit(order).answer(2, write(0, b"data", os.O_SYNC), 0.1), "it wants to wait for the disk"
    ahead = with_credit(order, 8 << 20)
    while ahead.answer(2, write(0, bytes(32 << 10)), 0.1):
        assert order.begun < 4 << 20, "home is never too far behind"
    ahead.done(memoryview(done(order.begun)))
    assert ahead.answer(2, write(0, b"data"), 0.1)


def test_credits_of_old_files_are_forgotten() -> None:
    ahead = WriteBehind(Order())
    for handle in range(1000):
        ahead.record(memoryview(notification(Extension.CREDIT, struct.pack("=QQ", handle, 1 << 20))), now=handle / 10)
    assert len(ahead._credits) < 10


def test_consecutive_writes_are_merged() -> None:
    ahead = with_credit(Order())
    out = memoryview(bytearray(4096))
    end = 0

    def read(message: memoryview) -> None:
        nonlocal end
        out[end : end + len(message)] = message
        assert ahead.answer(2, message, 0.1)
        end = ahead.append(out, end, end + len(message))

    read(write(0, b"one "))
    read(write(4, b"two "))
    read(write(8, b"three "))
    (size,) = struct.unpack_from("=I", out)
    assert size == end
    assert bytes(out[:end]).endswith(b"one two three ")
    read(write(0, b"elsewhere"))
    assert end == 2 * size - len("one two three ") + len("elsewhere")
    ahead.sent()
    read(write(9, b"!"))
    assert bytes(out[:end]).count(struct.pack("=I", ANSWERED)) == 3


def test_a_write_waits_briefly_for_its_close(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: now)
    now, (home, stream) = 1.0, socket.socketpair()
    with home, stream, open(os.devnull, "wb") as device:
        line = ProxyConnection(device.fileno(), stream, Counts(), PlainGate(lambda _: None))
        home.sendall(notification(Extension.CREDIT, struct.pack("=QQ", HANDLE, 1 << 20)))
        line.receive()
        now += 0.1
        for message in (write(0, b"data"), request(Opcode.FLUSH, 3, 1, FLUSH_IN.pack(HANDLE, 0))):
            assert not line.is_urgent()
            line.room()[: len(message)] = message
            line.take(len(message))
        assert line.is_urgent()
        assert line.late_s() == pytest.approx(LAZY_S)


def test_a_new_file_is_not_invalidated_before_the_kernel_has_it(tmp_path: Path) -> None:
    def work() -> None:
        ends = Ends(tmp_path)

        def invalidations_at_creation(name: bytes) -> int:
            body = CREATE_IN.pack(os.O_WRONLY | os.O_CREAT, 0o600, 0, 0) + name + b"\0"
            ends.connection.answer(memoryview(request(Opcode.CREATE, 2, ends.top, body)))
            heads = map(REPLY_HEADER.unpack, split_messages(bytes(ends.connection.take())))
            return sum(head.error == Notify.INVAL_INODE for head in heads)

        assert not invalidations_at_creation(b"first")
        assert not invalidations_at_creation(b"second")
        (tmp_path / "first").write_text("changed at home")
        assert invalidations_at_creation(b"lock file")

    in_child(work)


def test_a_failure_is_reported_later(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("text")

    def work() -> None:
        session = ServerSession(os.open(tmp_path, os.O_PATH), ServerConfig(ServerMode.CLUSTER), flush=False)
        os.chdir("/proc/self/fd")
        connection = ServedConnection(session)

        def ask(opcode: int, node: int, body: bytes) -> tuple[int, bytes]:
            connection.answer(memoryview(request(opcode, 2, node, body)))
            answer = bytes(connection.take())
            return (struct.unpack_from("=i", answer, 4)[0], answer[REPLY_HEADER_BYTES:]) if answer else (0, b"")

        (node,) = struct.unpack_from("=Q", ask(Opcode.LOOKUP, 1, b"file\0")[1])
        (handle,) = struct.unpack_from("=Q", ask(Opcode.OPEN, node, struct.pack("=II", os.O_RDONLY, 0))[1])
        ahead = WRITE_IN.pack(handle, 0, 4, ANSWERED, 0, 0) + b"data"  # which the disk refuses
        connection.answer(memoryview(request(Opcode.WRITE, 2, node, ahead)))
        assert connection.take() == done(4)  # and no reply to the write
        assert ask(Opcode.FSYNC, node, struct.pack("=QI4x", handle, 0))[0] == -errno.EBADF
        assert ask(Opcode.FSYNC, node, struct.pack("=QI4x", handle, 0))[0] == 0
        session.close()

    in_child(work)


async def test_the_guests_messages_wait_for_its_writes() -> None:
    order = Order()
    said: list[bytes] = []
    behind = WriteBarrier(order, said.append)
    behind.post(b"before")
    order.begins(10)
    behind.post(b"behind 10")
    order.begins(10)
    behind.post(b"behind 20")
    assert said == [b"before"]
    order.is_done(10)
    await asyncio.wait_for(_until(lambda: len(said) == 2), 10)
    assert said == [b"before", b"behind 10"]
    caught_up = asyncio.create_task(behind.passed())
    order.is_done(20)
    await asyncio.wait_for(caught_up, 10)
    order.begins(10)  # no message follows
    caught_up = asyncio.create_task(behind.passed())
    assert not (await asyncio.wait([caught_up], timeout=0.02))[0]
    os.close(order.tell)  # the proxy has exited
    await asyncio.wait_for(caught_up, 10)
    behind.post(b"after")
    assert said == [b"before", b"behind 10", b"behind 20", b"after"]


async def _until(holds: Callable[[], bool]) -> None:
    while not holds():
        await asyncio.sleep(0)
