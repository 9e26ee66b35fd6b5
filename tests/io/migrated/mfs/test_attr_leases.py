"""Attribute leases: cached entries work while home is silent, and are invalidated when they change.

These mounts have no inotify watch and their leases do not expire, so only home's periodic check can detect a change.
"""

import errno
import mmap
import os
import signal
import stat
import struct
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, invalidate_attributes, invalidate_name, request
from migrated.mfs.server.caching import attr_leases
from migrated.mfs.server.caching.attr_leases import ATTR_LEASE_S, AttrLeases
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.impersonation import AccountRule, Impersonator
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.session import ServerSession
from tests.support.mfs_lab import AWAY, HOME, USER, Lab, eventually, in_child, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
PERIOD_S = 0.05
FILE, AT_HOME = AWAY / "directory/file", HOME / "directory/file"
Work = Callable[[Lab], None]


@pytest.fixture(autouse=True)
def all_is_settled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attr_leases, "SETTLED_NS", -(10**9))


@pytest.fixture
def promised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[Work], None]:
    """Runs a function with a mount whose kernel holds a lease on FILE."""
    monkeypatch.setattr(attr_leases, "ATTR_LEASE_S", 3600)

    def inside(work: Work) -> None:
        AT_HOME.parent.mkdir()
        AT_HOME.write_text("text")
        os.link(AT_HOME, HOME / "other name")
        with mounted(options=ServerConfig(cache_s=PERIOD_S)) as lab:
            FILE.stat()
            work(lab)

    return lambda work: in_lab(tmp_path, lambda: inside(work))


def test_home_is_not_asked_again(promised: Callable[[Work], None]) -> None:
    def work(lab: Lab) -> None:
        directory = os.open(FILE.parent, os.O_PATH)
        os.kill(lab.server_pid, signal.SIGSTOP)
        time.sleep(3 * PERIOD_S)  # entries without a lease have expired by then
        assert os.stat(FILE.name, dir_fd=directory).st_size == len("text")
        os.kill(lab.server_pid, signal.SIGCONT)
        os.close(directory)

    promised(work)


def write_through_mapping() -> None:
    with open(AT_HOME, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        os.utime(AT_HOME, (0, 0))
        eventually(lambda: FILE.stat().st_mtime == 0, "its old time")
        memory[:] = b"TEXT"


def replace_by_directory() -> None:
    (HOME / "other name").unlink()
    AT_HOME.unlink()
    AT_HOME.mkdir()  # most file systems reuse the inode number just freed


def is_directory() -> bool:
    try:
        return stat.S_ISDIR(FILE.stat().st_mode)
    except FileNotFoundError:
        return False


CHANGES: dict[str, tuple[Callable[[], object], Callable[[], bool]]] = {
    "by another link": (lambda: (HOME / "other name").write_text("longer"), lambda: FILE.stat().st_size == 6),
    "through a mapping": (write_through_mapping, lambda: FILE.stat().st_mtime > 0),
    "mode": (lambda: AT_HOME.chmod(0o600), lambda: FILE.stat().st_mode & 0o777 == 0o600),
    "removed": (AT_HOME.unlink, lambda: not FILE.exists()),
    "another kind": (replace_by_directory, is_directory),
    "directory renamed": (lambda: AT_HOME.parent.rename(HOME / "new"), lambda: not FILE.exists()),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_change_at_home_is_seen(promised: Callable[[Work], None], name: str) -> None:
    change, is_seen = CHANGES[name]

    def work(_lab: Lab) -> None:
        change()
        eventually(is_seen, "the change is not seen")

    promised(work)


def test_a_lease_follows_the_guests_rename(promised: Callable[[Work], None]) -> None:
    def work(_lab: Lab) -> None:
        new = FILE.rename(FILE.with_name("new"))
        AT_HOME.with_name("new").unlink()
        AT_HOME.with_name("new").write_text("another")
        eventually(lambda: new.stat().st_ino != (HOME / "other name").stat().st_ino, "the new name is believed")

    promised(work)


def test_a_cached_listing_is_dropped_even_if_mtime_is_reset(promised: Callable[[Work], None]) -> None:
    def work(_lab: Lab) -> None:
        os.utime(AT_HOME.parent, (0, 0))
        eventually(lambda: FILE.parent.stat().st_mtime == 0, "its old time")
        assert os.listdir(FILE.parent) == os.listdir(FILE.parent) == ["file"]
        changed_ns = AT_HOME.parent.stat().st_ctime_ns
        AT_HOME.with_name("new").touch()
        while AT_HOME.parent.stat().st_mtime or AT_HOME.parent.stat().st_ctime_ns == changed_ns:
            os.utime(AT_HOME.parent, (0, 0))
        assert sorted(os.listdir(FILE.parent)) == ["file", "new"]

    promised(work)


@pytest.mark.parametrize(("label", "error"), [(b"", errno.EOPNOTSUPP), (b"system_u:object_r:root_t:s0", errno.ENODATA)])
def test_labels_are_supported_where_home_has_some(tmp_path: Path, label: bytes, error: int) -> None:
    def work() -> None:
        for name in ("plain", "labelled"):
            (HOME / name).touch()
        os.setxattr(HOME / "labelled", "security.selinux", b"its own")
        if label:
            os.setxattr(HOME, "security.selinux", label)
        with mounted():
            for _ in ("home answers", "the pump does"):
                with pytest.raises(OSError, match=os.strerror(error)):
                    os.getxattr(AWAY / "plain", "security.selinux")
                assert os.getxattr(AWAY / "labelled", "security.selinux") == b"its own"

    in_lab(tmp_path, work)


def test_checks_end_with_the_lease_and_leases_are_capped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attr_leases, "MAX_ATTR_LEASES", 2)
    nodes = NodeTable(os.open(tmp_path, os.O_PATH))
    given, found = AttrLeases(nodes, 1.0), {}
    for name in (b"kept", b"gone", b"third"):
        (tmp_path / name.decode()).touch()
        found[name], status = nodes.lookup(nodes.root, name)
        assert given.record(found[name], status, (nodes.root.id, name), 0.0) == (name != b"third")
    (tmp_path / "gone").unlink()
    assert (given.poll(0.5), given.wait_s(0.5)) == (b"", 0.5)
    assert given.poll(1.0) == invalidate_name(nodes.root.id, b"gone") + invalidate_attributes(found[b"gone"].id)
    assert (given.poll(ATTR_LEASE_S), given.wait_s(ATTR_LEASE_S)) == (b"", 1.0)
    assert (given.poll(ATTR_LEASE_S + 1), given.wait_s(ATTR_LEASE_S + 1)) == (b"", None)
    nodes.close()


def access_list(denied: int) -> bytes:
    """An ACL equal to mode 755, except that it denies one user. Source: include/uapi/linux/posix_acl_xattr.h."""
    entries = ((0x01, 7, -1), (0x02, 0, denied), (0x04, 5, -1), (0x10, 5, -1), (0x20, 5, -1))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@pytest.mark.parametrize(
    ("mode", "has_list", "is_promised"),
    [(0o755, False, True), (0o700, False, True), (0o750, False, False), (0o705, False, False), (0o755, True, False)],
)
def test_a_multi_user_server_grants_no_lease_where_groups_decide(
    tmp_path: Path, mode: int, has_list: bool, is_promised: bool
) -> None:
    (tmp_path / "file").touch()
    tmp_path.chmod(mode)
    if has_list:
        os.setxattr(tmp_path, "system.posix_acl_access", access_list(USER))

    def work() -> None:
        root_fd = os.open(tmp_path, os.O_PATH)
        os.chdir("/proc/self/fd")
        asker = Impersonator(AccountRule(own=1, client=2))
        connection = ServedConnection(ServerSession(root_fd, ServerConfig(), flush=False, asker=asker))
        connection.answer(memoryview(request(Opcode.LOOKUP, 1, 1, b"file\0")))
        _, _, name_s, attributes_s, _, _ = ENTRY_HEAD.unpack(connection.take(), REPLY_HEADER_BYTES)
        assert (name_s, attributes_s) == ((ATTR_LEASE_S, ATTR_LEASE_S) if is_promised else (0, 1))

    in_child(work)
