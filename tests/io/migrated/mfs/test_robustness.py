"""MFS when one side dies, hangs or sends malformed messages."""

import contextlib
import errno
import os
import random
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.client.connection import ProxyEndReason
from migrated.mfs.client.proxy import run_proxy
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.empty_xattrs import LACKS_ACL, lacks
from migrated.mfs.protocol.fuse_constants import Notify, Opcode
from migrated.mfs.protocol.fuse_structs import Header, WireError
from migrated.mfs.protocol.fuse_wire import NO_ANSWER, error_reply, invalidate_pages, notification, reply, request
from migrated.mfs.protocol.mount import detach, mount_fuse, open_device
from migrated.mfs.server import ops_files, server
from migrated.mfs.server.dispatch import _OPERATIONS, ServedConnection
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.session import AnsweredLater, ServerSession
from migrated.probe.status import state_of
from tests.support.mfs_lab import AWAY, HOME, Lab, eventually, in_child, in_lab, mounted, wait_for
from tests.support.mfs_processes import pump_reason

pytestmark = [pytest.mark.root, pytest.mark.fuse]
MNT_FORCE = 1


@contextlib.contextmanager
def waiting_reader(path: Path) -> Iterator[int]:
    """Start a process that reads `path` and blocks until the request is answered."""
    pid = os.fork()
    if pid == 0:
        try:
            path.read_bytes()
        except OSError as error:
            os._exit(error.errno or 1)
        finally:
            os._exit(0)
    yield pid
    with contextlib.suppress(ProcessLookupError, ChildProcessError):
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def is_waiting(pid: int) -> bool:
    """Whether the process waits for an answer of a FUSE server."""
    where = Path(f"/proc/{pid}/wchan").read_text()
    return where == "0" or "request_wait_answer" in where


def test_killed_server_gives_errors_not_hanging_processes(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_text("x")
        lab = Lab()
        assert (AWAY / "file").read_text() == "x"
        os.kill(lab.server_pid, signal.SIGKILL)
        assert wait_for(lab.server_pid) == -signal.SIGKILL
        assert pump_reason(wait_for(lab.pump_pid)) is ProxyEndReason.HOME_GONE
        with pytest.raises(OSError, match="not connected"):
            os.stat(AWAY / "other")

    in_lab(tmp_path, work)


def test_hung_server_is_given_up_after_the_deadline(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_text("x")
        lab = Lab(stall_s=0.3)
        os.kill(lab.server_pid, signal.SIGSTOP)
        with waiting_reader(AWAY / "file") as reader:
            assert pump_reason(wait_for(lab.pump_pid)) is ProxyEndReason.STALLED
            assert wait_for(reader) > 0
        os.kill(lab.server_pid, signal.SIGCONT)
        assert wait_for(lab.server_pid) == 0
        detach(AWAY)

    in_lab(tmp_path, work)


def test_killing_the_proxy_releases_processes_waiting_for_a_hung_home(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_text("x")
        lab = Lab()
        os.stat(AWAY)
        os.kill(lab.server_pid, signal.SIGSTOP)
        with waiting_reader(AWAY / "file") as reader:
            eventually(lambda: is_waiting(reader), "the reader does not wait")
            os.kill(lab.pump_pid, signal.SIGKILL)
            assert wait_for(reader) > 0
        assert wait_for(lab.pump_pid) == -signal.SIGKILL
        os.kill(lab.server_pid, signal.SIGCONT)
        assert wait_for(lab.server_pid) == 0
        detach(AWAY)

    in_lab(tmp_path, work)


def test_the_proxy_releases_a_reader_whose_page_is_being_invalidated(tmp_path: Path) -> None:
    def never(session: ServerSession, body: memoryview, room: memoryview) -> int:
        (file,) = session.files.values()
        session.after_reply += invalidate_pages(file.node.id)
        raise AnsweredLater

    def is_blocked(pid: int) -> bool:
        return any(state_of(int(thread)) == "D" for thread in os.listdir(f"/proc/{pid}/task") if int(thread) != pid)

    def work() -> None:
        (HOME / "file").write_bytes(bytes(1 << 20))
        ops_files.read_into = never
        lab = Lab()
        with waiting_reader(AWAY / "file") as reader:
            try:
                eventually(lambda: is_blocked(lab.pump_pid), "the kernel does not wait for the page")
                os.kill(lab.server_pid, signal.SIGKILL)
                assert pump_reason(wait_for(lab.pump_pid)) is ProxyEndReason.HOME_GONE
                assert wait_for(reader) > 0
            finally:
                fs_syscalls.umount(str(AWAY), MNT_FORCE | fs_syscalls.MNT_DETACH)  # or a failure would hang for ever
        wait_for(lab.server_pid)

    in_lab(tmp_path, work)


@pytest.mark.parametrize(
    ("opcode", "reason"), [(Opcode.LOOKUP, ProxyEndReason.STALLED), (Opcode.FORGET, ProxyEndReason.HOME_GONE)]
)
def test_only_an_answer_that_is_due_can_be_late(opcode: int, reason: ProxyEndReason) -> None:
    kernel, fuse_fd = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    home, guest = socket.socketpair()
    message = request(opcode, 5, 1, b"name\0\0\0\0")
    kernel.send(message)

    def at_home() -> None:
        home.settimeout(40)
        assert home.recv(len(message), socket.MSG_WAITALL) == message
        home.settimeout(0.4)
        with contextlib.suppress(TimeoutError):
            home.recv(1)
        if reason is ProxyEndReason.HOME_GONE:
            home.shutdown(socket.SHUT_RDWR)

    thread = threading.Thread(target=at_home)
    thread.start()
    end = run_proxy(fuse_fd.detach(), guest, stall_s=0.05)
    thread.join()
    assert end.reason is reason
    assert (end.requests, end.replies) == (1, 0)
    for item in (kernel, home, guest):
        item.close()


def test_replies_pass_whole_and_unsolicited_messages_do_not() -> None:
    kernel, fuse_fd = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    home, guest = socket.socketpair()
    kernel.send(request(Opcode.READ, 5, 1, bytes(40)))
    kernel.send(request(Opcode.READ, 6, 1, bytes(40)))
    answers = [reply(5, b"x" * 100_000), notification(Notify.RETRIEVE, bytes(24)) + reply(9), reply(6, b"")]

    def at_home() -> None:
        home.recv(2 * len(request(Opcode.READ, 5, 1, bytes(40))), socket.MSG_WAITALL)
        data = b"".join(answers)
        for start in range(0, len(data), 33_333):
            home.sendall(data[start : start + 33_333])

    def at_kernel() -> None:
        kernel.settimeout(40)
        found.append(kernel.recv(1 << 20))
        found.append(kernel.recv(1 << 20))
        home.shutdown(socket.SHUT_RDWR)

    found: list[bytes] = []
    threads = [threading.Thread(target=at_home), threading.Thread(target=at_kernel)]
    for thread in threads:
        thread.start()
    end = run_proxy(fuse_fd.detach(), guest)
    for thread in threads:
        thread.join()
    assert found == [answers[0], answers[2]]
    assert (end.reason, end.requests, end.replies) == (ProxyEndReason.HOME_GONE, 2, 2)
    for item in (kernel, home, guest):
        item.close()


def test_for_a_file_without_an_access_list_home_is_not_asked() -> None:
    kernel, fuse_fd = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    home, guest = socket.socketpair()
    found: list[bytes] = []
    attribute = bytes(8) + b"system.posix_acl_access\0"

    def at_kernel() -> None:
        kernel.settimeout(40)
        home.settimeout(40)
        kernel.send(request(Opcode.LOOKUP, 1, 1, b"name\0"))
        home.recv(1 << 20)
        home.sendall(lacks(7, LACKS_ACL, 1000.0) + reply(1, b"an answer"))
        found.append(kernel.recv(1 << 20))
        kernel.send(request(Opcode.GETXATTR, 2, 7, attribute))
        found.append(kernel.recv(1 << 20))
        other = request(Opcode.GETXATTR, 3, 8, attribute)
        kernel.send(other)
        assert home.recv(1 << 20) == other
        home.shutdown(socket.SHUT_RDWR)

    thread = threading.Thread(target=at_kernel)
    thread.start()
    run_proxy(fuse_fd.detach(), guest)
    thread.join()
    assert found == [reply(1, b"an answer"), error_reply(2, errno.ENODATA)]
    for item in (kernel, home, guest):
        item.close()


@pytest.mark.parametrize("opcode", [Opcode.RELEASE, Opcode.RELEASEDIR])
def test_a_release_is_answered_at_once_and_goes_home_with_what_follows(opcode: int) -> None:
    kernel, fuse_fd = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    home, guest = socket.socketpair()
    following = request(Opcode.LOOKUP, 6, 1, b"name\0")
    with kernel, home, guest:
        kernel.send(request(opcode, 5, 1, bytes(24)))
        kernel.send(following)
        home.shutdown(socket.SHUT_WR)
        run_proxy(fuse_fd.detach(), guest)
        assert kernel.recv(64) == reply(5)
        assert home.recv(1 << 10) == request(opcode, NO_ANSWER, 1, bytes(24)) + following


@pytest.mark.parametrize(
    ("last_words", "reason"),
    [
        (b"\xff" * 64, ProxyEndReason.BROKEN),
        (b"\x03\0\0\0" + bytes(60), ProxyEndReason.BROKEN),
        (None, ProxyEndReason.HOME_GONE),
        (b"stop", ProxyEndReason.STOPPED),
    ],
)
def test_reasons_for_the_proxy_to_end(tmp_path: Path, last_words: bytes | None, reason: ProxyEndReason) -> None:
    def work() -> None:
        AWAY.mkdir()
        fuse_fd = open_device()
        mount_fuse(fuse_fd, AWAY, fsname="mosix", subtype="mosix")
        home, guest = socket.socketpair()
        stop_read, stop_write = os.pipe()
        if last_words == b"stop":
            os.write(stop_write, b"x")
        elif last_words is not None:
            home.sendall(last_words)
        else:
            home.shutdown(socket.SHUT_RDWR)
        end = run_proxy(fuse_fd, guest, stop_read)
        assert end.reason is reason
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(fuse_fd)
        with pytest.raises(OSError, match="not connected"):
            os.stat(AWAY)
        detach(AWAY)
        for item in (home, guest):
            item.close()
        os.close(stop_read)
        os.close(stop_write)

    in_lab(tmp_path, work)


def test_nonsense_from_the_guest_never_breaks_the_server(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")

    def work() -> None:
        root_fd = os.open(tmp_path, os.O_PATH)
        os.chdir("/proc/self/fd")
        session = ServerSession(root_fd, ServerConfig(max_write=4096), flush=True, locks=Locks())
        connection = ServedConnection(session)
        rng = random.Random(7)
        for number in range(20_000):
            body = rng.randbytes(rng.choice([0, 4, 8, 16, 40, 88, 200]))
            if rng.random() < 0.5:
                body = bytes(byte & rng.choice([0, 1, 255]) for byte in body) + b"file\0file\0"
            # Everything but deleting: the tree must survive to be of use.
            opcode = rng.choice([n for n in range(60) if n not in (5, 10, 11, 12, 38, 45)])
            message = bytearray(request(opcode, number + 1, rng.choice([0, 1, 2, 1 << 60]), body))
            if rng.random() < 0.1:
                message[36] = rng.randrange(256)
            with contextlib.suppress(WireError):
                connection.answer(memoryview(message))
            if connection.full:
                connection.take()
            connection.late()
        assert connection.refused > 0
        session.close()

    in_child(work)
    assert (tmp_path / "file").exists()


def test_slow_request_does_not_look_like_a_hung_home(tmp_path: Path) -> None:
    def slow(session: ServerSession, header: Header, body: memoryview) -> bytes:
        eventually(lambda: (HOME / "go").exists(), "no word to go on")
        return b""

    def in_server(at_home: socket.socket) -> None:
        _OPERATIONS[Opcode.FSYNC] = slow
        server.serve(at_home, Export(), ServerConfig(heartbeat_s=0.01))

    def work() -> None:
        at_home, at_guest = socket.socketpair()
        pid = os.fork()
        if pid == 0:
            try:
                at_guest.close()
                in_server(at_home)
            finally:
                os._exit(0)
        at_home.close()
        at_guest.settimeout(40)
        at_guest.sendall(request(Opcode.FSYNC, 77, 1, bytes(16)))
        assert at_guest.recv(16, socket.MSG_WAITALL) == notification(0)
        (HOME / "go").touch()
        while (message := at_guest.recv(16, socket.MSG_WAITALL)) == notification(0):
            pass
        assert message == reply(77)
        at_guest.close()
        assert wait_for(pid) == 0

    in_lab(tmp_path, work)


def test_each_arrival_has_a_fresh_connection(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").write_text("first")
        with mounted():
            assert (AWAY / "file").read_text() == "first"
        (HOME / "file").write_text("other")
        with mounted():
            assert (AWAY / "file").read_text() == "other"

    in_lab(tmp_path, work)
