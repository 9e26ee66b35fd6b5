"""A prefetched listing is used only while it is current, and leaks no nodes. Tests only the server."""

import os
import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, DIRENT_HEAD, ENTRY_HEAD, REPLY_HEADER, Attr
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, dirent_bytes, request
from migrated.mfs.server.caching import attr_leases
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.ops_directories import prefetch_listing
from migrated.mfs.server.session import ServerSession
from tests.support.mfs_lab import eventually, in_child

NAMES = (b"f0", b"f1", b"f2")


class Guest:
    """A simulated guest that has listed the root, and so knows the directories a to d."""

    def __init__(self, root: Path, read_bytes: int, *, watch: bool) -> None:
        self.session = ServerSession(
            os.open(root, os.O_PATH),
            ServerConfig(ServerMode.BODY if watch else ServerMode.PLAIN, cache_s=19.0),
            flush=False,
        )
        os.chdir("/proc/self/fd")
        self._connection = ServedConnection(self.session)
        self._read_bytes = read_bytes
        self.ids = {b"/": 1}
        self.read(b"/")

    def ask(self, opcode: int, node_id: int, body: bytes) -> bytes:
        self._connection.answer(memoryview(request(opcode, 1, node_id, body)))
        replies = bytes(self._connection.take())
        while not (head := REPLY_HEADER.unpack(replies)).unique:
            replies = replies[head.length :]
        assert head.error == 0
        return replies[REPLY_HEADER.size : head.length]

    def read(self, directory: bytes) -> dict[bytes, Attr]:
        node_id, offset, found = self.ids[directory], 0, {}
        (handle,) = struct.unpack_from("=Q", self.ask(Opcode.OPENDIR, node_id, bytes(8)))
        while data := self.ask(Opcode.READDIRPLUS, node_id, struct.pack("=QQI20x", handle, offset, self._read_bytes)):
            while data:
                _, offset, size, _ = DIRENT_HEAD.unpack(data, ENTRY_BYTES)
                name = data[ENTRY_BYTES + DIRENT_HEAD.size :][:size]
                if name not in (b".", b".."):
                    assert name not in found
                    self.ids[name], found[name] = ENTRY_HEAD.unpack(data).nodeid, ATTR.unpack(data, ENTRY_HEAD.size)
                data = data[ENTRY_BYTES + dirent_bytes(name) :]
        return found

    def pause(self) -> int:
        """Let the server prefetch, and return how many nodes that added."""
        before = len(self.session.nodes)
        prefetch_listing(self.session)
        return len(self.session.nodes) - before


def walking(
    root: Path,
    work: Callable[[Guest], None],
    read_bytes: int = 4096,
    settled_ns: int = 50_000_000,
    *,
    watch: bool = False,
) -> None:
    for directory in "dcba":
        (root / directory).mkdir()
        for name in NAMES:
            (root / directory / name.decode()).touch()

    def inside() -> None:
        vars(attr_leases)["SETTLED_NS"] = 50_000_000
        eventually(lambda: all(attr_leases.is_settled(path.stat()) for path in root.rglob("*")), "time stands still")
        vars(attr_leases)["SETTLED_NS"] = settled_ns
        work(Guest(root, read_bytes, watch=watch))

    in_child(inside)


@pytest.mark.parametrize("read_bytes", [4096, 4 * (ENTRY_BYTES + dirent_bytes(b"f0"))], ids=["whole", "in parts"])
def test_the_next_listing_is_made_after_a_right_guess(tmp_path: Path, read_bytes: int) -> None:
    def work(guest: Guest) -> None:
        assert not guest.pause()
        guest.read(b"a")
        for directory in (b"b", b"c", b"d"):
            known = set(guest.ids.values())
            assert guest.pause()
            found = guest.read(directory)
            assert {name: one.ino for name, one in found.items()} == {
                name: (tmp_path / directory.decode() / name.decode()).stat().st_ino for name in NAMES
            }
            assert min(guest.ids[name] for name in NAMES) == max(known) + 1, "it was made anew"
            assert [guest.session.nodes.get(guest.ids[name]).refs for name in NAMES] == [1, 1, 1]
        assert not guest.pause()

    walking(tmp_path, work, read_bytes)


def test_a_wrong_guess_is_forgotten_and_not_followed_by_another(tmp_path: Path) -> None:
    def work(guest: Guest) -> None:
        guest.read(b"a")
        before = len(guest.session.nodes)
        assert guest.pause() == len(NAMES)
        guest.read(b"c")
        assert len(guest.session.nodes) == before + len(NAMES)
        assert not guest.pause()

    walking(tmp_path, work)


CHANGES: dict[str, Callable[[Path], object]] = {
    "written": lambda file: file.write_text("more"),
    "mode": lambda file: file.chmod(0o400),
    "removed": Path.unlink,
    "replaced": lambda file: file.with_name("f1").rename(file),
    "another": lambda file: file.with_name("new").touch(),
}


@pytest.mark.parametrize("watch", [False, True], ids=["compared", "heard"])
@pytest.mark.parametrize("change", CHANGES)
def test_what_has_changed_meanwhile_is_listed_as_it_is(tmp_path: Path, change: str, watch: bool) -> None:
    def work(guest: Guest) -> None:
        guest.read(b"a")
        before = len(guest.session.nodes)
        assert guest.pause()
        CHANGES[change](tmp_path / "b/f0")
        shown = {name: (one.ino, one.size, one.mode) for name, one in guest.read(b"b").items()}
        statuses = {path.name.encode(): path.stat() for path in (tmp_path / "b").iterdir()}
        assert shown == {name: (one.st_ino, one.st_size, one.st_mode) for name, one in statuses.items()}
        assert len(guest.session.nodes) == before + len(shown)

    walking(tmp_path, work, watch=watch)


def test_a_listing_of_files_that_have_just_changed_is_not_kept(tmp_path: Path) -> None:
    def work(guest: Guest) -> None:
        guest.read(b"a")
        assert guest.session.walk.next == guest.ids[b"b"]
        assert not guest.pause()

    walking(tmp_path, work, settled_ns=10**15)


def test_prefetch_leaves_an_existing_attribute_lease_alone(tmp_path: Path) -> None:
    def work(guest: Guest) -> None:
        slot = guest.ids[b"b"], b"f0"
        promised = ENTRY_HEAD.unpack(guest.ask(Opcode.LOOKUP, slot[0], b"f0\0")).nodeid
        (tmp_path / "b/f1").rename(tmp_path / "b/f0")
        guest.read(b"a")
        guest.pause()
        assert guest.session.attr_leases.node_at(slot) == promised

    walking(tmp_path, work)
