"""Which file may take the place of another in a restored copy."""

import stat
from typing import Any

import pytest
from msgspec.structs import replace

from migrated.core.devices import mix_in_device
from migrated.probe.same_files import OpenedFile, is_same_file

USER = 1000
OWN = OpenedFile(b"/home/u/data", 7, stat.S_IFREG | 0o600, USER, USER)
LIBRARY = OpenedFile(b"/usr/lib/libc.so.6", 8, stat.S_IFREG | 0o755, 0, 0)
DELETED = replace(OWN, path=b"/home/u/data (deleted)")
FIFO = replace(OWN, mode=stat.S_IFIFO | 0o600)
DIRECTORY = OpenedFile(b"/home/u", 6, stat.S_IFDIR | 0o700, USER, USER)
STATUS = OpenedFile(b"/proc/5/status", 9, stat.S_IFREG | 0o444, USER, USER)


@pytest.mark.parametrize(
    ("original", "changes"),
    [
        (OWN, {"path": b"/home/u/renamed"}),
        (OWN, {"mode": stat.S_IFREG, "is_served": True}),
        (DIRECTORY, {"inode": mix_in_device(6, 0x802), "is_served": True}),
        (replace(DIRECTORY, inode=mix_in_device(6, 0x802), is_served=True), {"inode": 6, "is_served": False}),
        (LIBRARY, {"inode": 99, "is_hosts": True}),
        (replace(LIBRARY, is_hosts=True), {"inode": 99, "is_hosts": False}),
        (DELETED, {"inode": 99}),
        (FIFO, {"inode": 99, "path": b"/run/twin"}),
        (STATUS, {"inode": 99, "uid": 0}),
    ],
)
def test_accepted(original: OpenedFile, changes: dict[str, Any]) -> None:
    assert is_same_file(original, replace(original, **changes), USER)


@pytest.mark.parametrize(
    ("original", "changes"),
    [
        (OWN, {"inode": 99}),
        (OWN, {"inode": 99, "is_served": True}),
        (DIRECTORY, {"inode": mix_in_device(99, 0x802), "is_served": True}),
        (DIRECTORY, {"inode": mix_in_device(6, 0x802)}),
        (OWN, {"path": b"/other/file-system", "uid": 0}),
        (OWN, {"inode": 99, "path": b"/usr/other", "is_hosts": True}),
        (OWN, {"inode": 99, "uid": 0, "is_hosts": True}),
        (OWN, {"inode": 99, "path": DELETED.path}),
        (DELETED, {"inode": 99, "uid": 0}),
        (FIFO, {"inode": 99, "path": b"/run/initctl", "uid": 0}),
        (FIFO, {"mode": OWN.mode}),
        (STATUS, {"inode": 99, "path": b"/proc/kcore"}),
    ],
)
def test_refused(original: OpenedFile, changes: dict[str, Any]) -> None:
    assert not is_same_file(original, replace(original, **changes), USER)
