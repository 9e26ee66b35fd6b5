"""Write-behind and the undo log on real file systems, with and without quotas."""

import os
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.core.reasons.undoing import NotUndone
from migrated.linux import fs_syscalls
from migrated.linux.credentials import Credentials
from migrated.linux.disks.file_systems import ROOM_BYTES, room_bytes
from migrated.linux.disks.quotas import left_under
from migrated.mfs.server.export import Export
from tests.support.disks import empty_disk
from tests.support.mfs_lab import HOME, USER, in_lab
from tests.support.undo_lab import INEXACT, logged, roll_back, sh

pytestmark = [pytest.mark.root, pytest.mark.fuse]
QUOTAS = "btrfs quota enable .; "
LIMITS = {
    "no quotas": ("", True),
    "accounting": (QUOTAS, True),
    "a wide limit": (QUOTAS + "btrfs qgroup limit 2g .", True),
    "a limit of another subvolume": (QUOTAS + "btrfs subvolume create other; btrfs qgroup limit 9m other", True),
    "a narrow limit": (QUOTAS + "btrfs qgroup limit 9m .", False),
    "a higher group": (
        QUOTAS + "btrfs qgroup create 1/1 .; btrfs qgroup assign 0/5 1/1 .; btrfs qgroup limit -e 9m 1/1 .",
        False,
    ),
}


def on_btrfs(tmp_path: Path, prepare: str, work: Callable[[], None]) -> None:
    with empty_disk("btrfs") as device:

        def prepared() -> None:
            fs_syscalls.mount(device, str(HOME), "btrfs", 0)
            os.chown(HOME, USER, USER)
            subprocess.run(["sh", "-ec", prepare], cwd=HOME, check=True, stdout=subprocess.DEVNULL)
            sh("echo old > a", HOME)
            work()

        in_lab(tmp_path, prepared)


@pytest.mark.parametrize(("prepare", "has_room"), LIMITS.values(), ids=LIMITS)
def test_a_server_sees_the_room_that_btrfs_leaves(tmp_path: Path, prepare: str, has_room: bool) -> None:
    def work() -> None:
        root, _ = Export(root=str(HOME), credentials=Credentials(USER, USER)).enter()
        for fd in (root, os.open("/a", os.O_WRONLY)):
            assert (room_bytes(fd) >= ROOM_BYTES) == has_room

    on_btrfs(tmp_path, prepare, work)


@pytest.mark.parametrize("limit", ["a wide limit", "a narrow limit"])
def test_an_overwritten_file_comes_back_if_the_quota_leaves_room(tmp_path: Path, limit: str) -> None:
    prepare, has_room = LIMITS[limit]

    def work() -> None:
        with logged() as (_, undo):
            sh("echo new > a")
            assert roll_back(undo) == (None if has_room else NotUndone.UNDO_DISK_FULL())
        assert (HOME / "a").read_text() == ("old\n" if has_room else "new\n")

    on_btrfs(tmp_path, prepare, work)


def test_a_watcher_of_a_file_on_btrfs_makes_a_rollback_inexact(tmp_path: Path) -> None:
    """The kernel lists a watch under another device number than stat(2) gives the file."""
    watch = "import ctypes; c = ctypes.CDLL(None); print(c.inotify_add_watch(c.inotify_init(), b'a', 2)); input()"

    def work() -> None:
        command = ["python3", "-uISc", watch]
        with subprocess.Popen(command, cwd=HOME, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as watcher:
            assert watcher.stdout.readline() == b"1\n"
            with logged() as (_, undo):
                sh("echo new >> a")
                assert roll_back(undo) == INEXACT
            watcher.communicate(b"\n")

    on_btrfs(tmp_path, "", work)


@pytest.mark.parametrize(
    ("error", "hard_kib", "soft_kib", "left"),
    [(0, 0, 0, []), (0, 10, 0, [6144]), (0, 10, 2, [6144, 0]), (1, 0, 0, [0])],
    ids=["accounting", "a hard limit", "above the soft limit", "not readable"],
)
def test_what_the_quota_of_a_user_leaves(error: int, hard_kib: int, soft_kib: int, left: list[int]) -> None:
    assert left_under(error, struct.pack("=3Q48x", hard_kib, soft_kib, 4096)) == left
