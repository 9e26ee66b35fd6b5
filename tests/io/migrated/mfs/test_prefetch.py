"""Prefetched names and small files are usable while home is silent, and only while they are current."""

import os
import signal
import struct
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.empty_xattrs import XattrCache
from migrated.mfs.protocol.fuse_constants import Notify, Opcode, OpenReply
from migrated.mfs.protocol.fuse_structs import OPEN_OUT
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, message_length, notification, request
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.session import ServerSession
from tests.support.mfs_lab import AWAY, HOME, USER, Lab, as_user, eventually, in_child, in_lab, mounted, wait_for

pytestmark = [pytest.mark.root, pytest.mark.fuse]
FORETOLD = ("/directory/file", "/directory/other", "/missing")
ABOUT_LIST = request(Opcode.GETXATTR, 1, 1, bytes(8) + b"system.posix_acl_access\0")


def in_mounted(tmp_path: Path, work: Callable[[Lab], None]) -> None:
    """Run `work` with a mount whose home has sent only the prefetched replies."""

    def inside() -> None:
        (HOME / "directory").mkdir()
        for name in ("file", "other"):
            (HOME / "directory" / name).write_text(name)
        with mounted(options=ServerConfig(ServerMode.BODY, cache_s=60.0, foretold=FORETOLD)) as lab:
            os.statvfs(AWAY)  # home replies to this after all prefetched replies
            work(lab)

    in_lab(tmp_path, inside)


def test_home_is_not_asked(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        os.kill(lab.server_pid, signal.SIGSTOP)
        assert (AWAY / "directory/file").stat().st_size == len("file")
        assert not (AWAY / "missing").exists()
        os.kill(lab.server_pid, signal.SIGCONT)
        assert (AWAY / "directory/file").read_text() == "file"

    in_mounted(tmp_path, work)


def test_a_path_that_a_user_has_walked_does_not_leave_the_kernel_again(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        as_user(USER, (AWAY / "directory/file").stat)
        os.kill(lab.pump_pid, signal.SIGSTOP)
        as_user(USER, (AWAY / "directory/file").stat)
        os.kill(lab.pump_pid, signal.SIGCONT)

    in_mounted(tmp_path, work)


def test_home_is_not_asked_whether_a_file_is_a_terminal(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        with open(AWAY / "directory/file", "rb") as file:
            os.kill(lab.server_pid, signal.SIGSTOP)
            with pytest.raises(OSError, match="Inappropriate ioctl"):
                os.get_terminal_size(file.fileno())
            os.kill(lab.server_pid, signal.SIGCONT)

    in_mounted(tmp_path, work)


def test_a_missing_name_in_a_system_directory_is_cached_until_it_appears(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "include").mkdir(0o755)
        os.utime(HOME / "include", (0, 0))
        with mounted(user=USER, options=ServerConfig(ServerMode.BODY, cache_s=600.0)) as lab:
            assert not (AWAY / "include/first.h").exists()  # from here on the directory is watched
            assert not (AWAY / "include/new.h").exists()
            os.kill(lab.server_pid, signal.SIGSTOP)
            assert not (AWAY / "include/new.h").exists()
            os.kill(lab.server_pid, signal.SIGCONT)
            (HOME / "include/new.h").touch()
            eventually((AWAY / "include/new.h").exists, "a new file is not found")

    in_lab(tmp_path, work)


@pytest.mark.parametrize(
    ("owner", "mode", "is_old"),
    [(USER, 0o755, True), (0, 0o1777, True), (0, 0o755, False), (0, 0o711, True)],
    ids=["the user's", "everybody's", "just changed", "cannot be watched"],
)
def test_other_missing_names_are_asked_for_each_time(tmp_path: Path, owner: int, mode: int, is_old: bool) -> None:
    def work() -> None:
        os.chown(HOME, owner, owner)
        HOME.chmod(mode)
        os.utime(HOME, (0, 0) if is_old else None)
        lab = Lab(user=USER, options=ServerConfig(ServerMode.BODY, cache_s=600.0))
        assert not (AWAY / "first").exists()
        assert not (AWAY / "ready").exists()
        os.kill(lab.server_pid, signal.SIGKILL)
        with pytest.raises(OSError, match="connect"):
            (AWAY / "ready").stat()
        wait_for(lab.pump_pid)
        wait_for(lab.server_pid)

    in_lab(tmp_path, work)


def test_a_file_without_attributes_is_known_as_such_until_it_gets_one(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        file, other = AWAY / "directory/file", AWAY / "directory/other"
        assert len(os.listdir(file.parent)) == 2
        assert os.listxattr(file) == []  # home reports on all files that it has listed
        os.kill(lab.server_pid, signal.SIGSTOP)
        assert os.listxattr(file) == os.listxattr(other) == []
        with pytest.raises(OSError, match="No data"):
            os.getxattr(file, "security.label")
        os.kill(lab.server_pid, signal.SIGCONT)
        os.setxattr(file, "security.label", b"from away")
        assert os.getxattr(file, "security.label") == b"from away"
        os.setxattr(HOME / "directory/other", "user.note", b"from home")
        eventually(lambda: os.listxattr(other) == ["user.note"], "what home has given to the file")

    in_mounted(tmp_path, work)


def test_an_xattr_request_prefetches_only_for_the_same_directory(tmp_path: Path) -> None:
    for path in ("here/asked", "here/beside", "there/other"):
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).touch()

    def work() -> None:
        session = ServerSession(os.open(tmp_path, os.O_PATH), ServerConfig(), flush=False)
        os.chdir("/proc/self/fd")
        nodes = session.nodes
        here, there = (nodes.lookup(nodes.root, name)[0] for name in (b"here", b"there"))
        asked, beside = (nodes.lookup(here, name)[0].id for name in (b"asked", b"beside"))
        other = nodes.lookup(there, b"other")[0].id
        session.listed += other, asked, beside
        connection, plain = ServedConnection(session), XattrCache()
        question = memoryview(request(Opcode.LISTXATTR, 1, asked, bytes(8)))
        connection.answer(question)
        replies = connection.take()
        plain.record(replies[message_length(replies) :], 0.0)
        known = [node for node in (asked, beside, other) if plain.answer(Opcode.GETXATTR, 1, node, ABOUT_LIST, 0.0)]
        assert (known, list(session.listed)) == ([asked, beside], [other])
        session.close()

    in_child(work)


def test_the_end_of_a_directory_comes_with_its_last_names(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        with os.scandir(AWAY / "directory") as entries:
            first = next(entries).name
            os.kill(lab.server_pid, signal.SIGSTOP)
            assert {first, *(entry.name for entry in entries)} == {"file", "other"}
            os.kill(lab.server_pid, signal.SIGCONT)

    in_mounted(tmp_path, work)


def test_a_link_target_comes_with_its_lookup(tmp_path: Path) -> None:
    def work(lab: Lab) -> None:
        (HOME / "link").symlink_to("directory/file")
        fd = os.open(AWAY / "link", os.O_PATH | os.O_NOFOLLOW)
        os.kill(lab.server_pid, signal.SIGSTOP)
        assert os.readlink("", dir_fd=fd) == "directory/file"
        os.kill(lab.server_pid, signal.SIGCONT)
        os.close(fd)

    in_mounted(tmp_path, work)


def test_what_home_changes_is_asked_for(tmp_path: Path) -> None:
    def work(_lab: Lab) -> None:
        (HOME / "directory/file").write_text("longer than before")
        (HOME / "missing").write_text("")
        (HOME / "directory/other").unlink()  # last, so that seeing this change implies seeing the others
        eventually(lambda: not (AWAY / "directory/other").exists(), "a deleted file is still there")
        assert (AWAY / "directory/file").stat().st_size == len("longer than before")
        assert (AWAY / "missing").exists()

    in_mounted(tmp_path, work)


def test_what_the_guest_changes_is_asked_for(tmp_path: Path) -> None:
    def work(_lab: Lab) -> None:
        (AWAY / "directory/other").rename(AWAY / "missing")
        assert (AWAY / "missing").read_text() == "other"
        assert not (AWAY / "directory/other").exists()

    in_mounted(tmp_path, work)


def test_a_small_file_comes_ahead_of_the_answer_to_its_opening(tmp_path: Path) -> None:
    """Tests only the server, since a kernel may have other reasons to send requests when it reads."""
    (tmp_path / "file").write_text("text")

    def work() -> None:
        root_fd = os.open(tmp_path, os.O_PATH)
        os.chdir("/proc/self/fd")
        session = ServerSession(root_fd, ServerConfig(ServerMode.BODY), flush=False)
        connection = ServedConnection(session)

        def told(opcode: int, node: int, body: bytes) -> bytes:
            connection.answer(memoryview(request(opcode, 1, node, body)))
            return bytes(connection.take())

        (node,) = struct.unpack_from("=Q", told(Opcode.LOOKUP, 1, b"file\0"), REPLY_HEADER_BYTES)
        for text, comes in (("text", True), ("text", False), ("longer", True), ("longer", False)):
            if comes:
                (tmp_path / "file").write_text(text)
                session.watch.poll()
                session.watch.take()
            ahead = notification(Notify.STORE, struct.pack("=QQI4x", node, 0, len(text)) + text.encode())
            answers = told(Opcode.OPEN, node, bytes(8))
            assert answers.startswith(ahead) == comes
            (handle,) = struct.unpack_from("=Q", answers, len(ahead) * comes + REPLY_HEADER_BYTES)
            assert not told(Opcode.OPEN, node, bytes(8)).startswith(ahead)
            for one in (handle, handle + 1):
                told(Opcode.RELEASE, node, struct.pack("=Q16x", one))
        session.close()

    in_child(work)


@pytest.mark.parametrize(("believed_s", "is_kept"), [(600.0, True), (0.0, False)])
def test_a_listing_is_kept_no_longer_than_its_attributes(tmp_path: Path, believed_s: float, is_kept: bool) -> None:
    def work() -> None:
        session = ServerSession(os.open(tmp_path, os.O_PATH), ServerConfig(cache_s=believed_s), flush=False)
        os.chdir("/proc/self/fd")
        connection = ServedConnection(session)
        for expected in (False, is_kept):
            connection.answer(memoryview(request(Opcode.OPENDIR, 1, 1, bytes(8))))
            _, flags, _ = OPEN_OUT.unpack(connection.take(), REPLY_HEADER_BYTES)
            assert bool(flags & OpenReply.KEEP_CACHE) == expected
        session.close()

    in_child(work)


def has_size(path: Path, size: int) -> bool:
    return path.stat().st_size == size


def test_a_small_file_is_read_as_home_has_it(tmp_path: Path) -> None:
    def work(_lab: Lab) -> None:
        for text in ("file", "changed", "and again", "short"):
            (HOME / "directory/file").write_text(text)
            eventually(partial(has_size, AWAY / "directory/file", len(text)), "its new size")
            assert (AWAY / "directory/file").read_text() == text

    in_mounted(tmp_path, work)


def test_a_change_at_home_invalidates_when_the_guest_changes_a_name_with_the_same_suffix(tmp_path: Path) -> None:
    for name in ("file", "makefile"):
        (tmp_path / name).touch()

    def work() -> None:
        session = ServerSession(os.open(tmp_path, os.O_PATH), ServerConfig(ServerMode.BODY), flush=False)
        os.chdir("/proc/self/fd")
        connection = ServedConnection(session)
        connection.answer(memoryview(request(Opcode.LOOKUP, 1, 1, b"file\0")))
        (tmp_path / "file").unlink()
        connection.answer(memoryview(request(Opcode.UNLINK, 2, 1, b"makefile\0")))
        news = bytes(connection.take()) + connection.late()
        assert b"file\0" in news
        assert b"makefile" not in news
        session.close()

    in_child(work)
