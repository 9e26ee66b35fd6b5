"""Each descriptor has the kind that the releases gave it, in a survey and in the state that a shim sends home."""

import os
import socket
import stat
import subprocess
from pathlib import Path

import msgspec
import pytest

from migrated.probe.fds import read_descriptors
from migrated.ptrace.fd_state import read_open_files
from migrated.wire.relay_spec import RelaySpec


def kinds_of(*fds: int) -> list[tuple[str, str]]:
    """The surveyed and the reported kind of each descriptor, as read from a child that holds them.  Closes them."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=fds, bufsize=0) as child:
        for fd in fds:
            os.close(fd)
        child.stdin.write(b"x")
        assert child.stdout.read(1) == b"x"  # it has started, and opens nothing more
        surveyed = {entry.fd: entry.kind for entry in read_descriptors(child.pid)}
        reported = {file.fd: file.kind for file in read_open_files(child.pid)}
    return [(surveyed[fd], reported[fd]) for fd in fds]


def test_files_pipes_sockets_and_terminals(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    master, slave = os.openpty()
    expected = {
        os.open(tmp_path / "file", os.O_CREAT): ("file", "file"),
        os.open(tmp_path / "deleted", os.O_CREAT): ("deleted", "file"),
        os.open(tmp_path, os.O_RDONLY): ("directory", "directory"),
        os.open(tmp_path / "fifo", os.O_RDWR): ("fifo", "pipe"),
        **dict.fromkeys(os.pipe(), ("pipe", "pipe")),
        socket.socket(socket.AF_UNIX).detach(): ("socket", "socket"),
        os.eventfd(0): ("anon", "anonymous"),
        os.open(os.devnull, os.O_RDONLY): ("null", "device"),
        master: ("master", "tty"),
        slave: ("tty", "tty"),
    }
    (tmp_path / "deleted").unlink()
    assert kinds_of(*expected) == list(expected.values())


@pytest.mark.root
@pytest.mark.parametrize(
    ("file_type", "number", "kinds"),
    [
        (stat.S_IFCHR, (4, 1), ("tty", "tty")),
        (stat.S_IFCHR, (4, 0), ("device", "tty")),
        (stat.S_IFCHR, (5, 0), ("device", "tty")),
        (stat.S_IFCHR, (204, 64), ("device", "tty")),
        (stat.S_IFCHR, (10, 229), ("device", "device")),
        (stat.S_IFBLK, (4, 0), ("device", "file")),
    ],
)
def test_devices(tmp_path: Path, file_type: int, number: tuple[int, int], kinds: tuple[str, str]) -> None:
    os.mknod(tmp_path / "device", file_type, os.makedev(*number))
    assert kinds_of(os.open(tmp_path / "device", os.O_PATH)) == [kinds]  # O_PATH does not open the device itself


def test_a_relay_of_an_unknown_kind_decodes_so_that_the_host_can_name_it() -> None:
    sent = msgspec.msgpack.encode(RelaySpec(1, "", "later", inward=True, outward=False))
    assert msgspec.msgpack.decode(sent, type=RelaySpec).kind == "later"
