"""A file server that lacks an inotify instance, a watch or room for events shows no stale file."""

import ctypes
import os
import resource
import signal
from pathlib import Path

import pytest

from migrated.deputy.fanotify import FanotifyGroup
from migrated.linux import fs_syscalls
from migrated.linux.credentials import Credentials
from migrated.linux.disks import file_systems
from migrated.linux.libc import libc
from migrated.linux.limits import notify_account
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.caching import invalidation
from migrated.mfs.server.export import Export
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.undo.use_watch import UseWatch
from omlab.kernel import MS_SHARED
from tests.support.mfs_lab import AWAY, HOME, eventually, in_child, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
BODY = ServerConfig(ServerMode.BODY, cache_s=600.0)
_CLONE_NEWUSER = 0x10000000


def own_uid() -> int:
    """One whose limits no other process on the machine needs."""
    return 0x70000000 + os.getpid()


def use_up_instances() -> None:
    """Take all inotify instances and fanotify groups of the effective user."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    spare = [os.dup(0) for _ in range(64)]  # in case the descriptors end first
    while libc.inotify_init1(0) >= 0 or libc.fanotify_init(0x200, os.O_RDONLY) >= 0:  # FAN_REPORT_FID
        pass
    for fd in spare:
        os.close(fd)


def test_a_file_server_needs_no_instance_or_group_of_its_user(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "file").touch()
        root, _ = Export(root=str(HOME), credentials=Credentials(uid := own_uid(), uid)).enter()
        use_up_instances()
        assert ServerSession(root, BODY, flush=False).watch is not None
        UseWatch().add(os.open("/file", os.O_PATH))
        assert os.geteuid() == uid
        assert uid not in os.getresuid()[::2], "the user could kill it"

    in_lab(tmp_path, work)


def test_nothing_is_cached_of_a_file_system_that_other_machines_change(tmp_path: Path) -> None:
    """A tmpfs stands for one, and a mount for a change that raises no event."""

    def work() -> None:
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0, "")
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        file_systems._SHARED_MAGICS = frozenset({file_systems.file_system_named("tmpfs").magic})  # type: ignore[misc]
        (HOME / "folder").mkdir()
        (HOME / "folder/file").write_text("old")
        with mounted(options=BODY):
            assert (os.listdir(AWAY / "folder"), (AWAY / "folder/file").read_text()) == (["file"], "old")
            fs_syscalls.mount("none", str(HOME / "folder"), "tmpfs", 0, "")
            assert (os.listdir(AWAY / "folder"), (AWAY / "folder/file").exists()) == ([], False)

    in_lab(tmp_path, work)


def test_a_shim_is_not_charged_as_root_and_keeps_its_rights(monkeypatch: pytest.MonkeyPatch) -> None:
    def work() -> None:
        real_init, users = libc.fanotify_init, []
        monkeypatch.setattr(libc, "fanotify_init", lambda *flags: users.append(os.geteuid()) or real_init(*flags))
        FanotifyGroup().close()  # only root can get permission events
        assert users[-1] == notify_account.charged_uids()[0]
        assert os.getresuid() == (0, 0, 0)

    in_child(work)


def test_a_file_server_does_not_start_without_an_instance(tmp_path: Path) -> None:
    def work() -> None:
        root = os.open(tmp_path, os.O_PATH)
        assert libc.unshare(ctypes.c_int(_CLONE_NEWUSER)) == 0
        Path("/proc/self/uid_map").write_text("0 0 1")
        Path("/proc/sys/user/max_inotify_instances").write_text("0")  # of the new namespace
        with pytest.raises(OSError, match="no inotify instance"):
            ServerSession(root, BODY, flush=False)

    in_child(work)


@pytest.mark.parametrize("mode", [ServerMode.BODY, ServerMode.STANDING], ids=lambda mode: mode.name)
def test_nothing_is_cached_of_a_directory_without_a_watch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: ServerMode
) -> None:
    monkeypatch.setattr(invalidation, "MAX_DIRECTORIES", 1)

    def work() -> None:
        (home := HOME / "inner").mkdir()
        (home / "value").write_text("")
        with mounted(options=ServerConfig(mode, cache_s=600.0)), open(AWAY / "inner/value", "rb") as held:
            for size in range(1, 4):
                assert len(list(os.scandir(AWAY / "inner"))) == size
                assert not (AWAY / f"inner/{size}").exists()
                (home / "value").write_text("x" * size)
                (home / str(size)).touch()
                assert os.fstat(held.fileno()).st_size == size
                assert (AWAY / "inner/value").read_text() == "x" * size
                assert (AWAY / f"inner/{size}").exists()
            (home / "value").unlink()
            assert not (AWAY / "inner/value").exists()

    in_lab(tmp_path, work)


def test_an_overflow_of_the_event_queue_expires_the_cache(tmp_path: Path) -> None:
    queued = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())

    def work() -> None:
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0)
        for name in ("value", "removed", "0", "1"):
            (HOME / name).touch()
        with mounted(options=BODY) as lab:
            assert (AWAY / "value").stat().st_size == (AWAY / "removed").stat().st_size == 0
            os.kill(lab.server_pid, signal.SIGSTOP)
            os.waitpid(lab.server_pid, os.WUNTRACED)
            for number in range(queued + 1):
                os.utime(f"{HOME}/{number % 2}")
            (HOME / "value").write_text("new")
            (HOME / "removed").unlink()
            os.kill(lab.server_pid, signal.SIGCONT)
            eventually(lambda: (AWAY / "value").stat().st_size == 3, "the old size stays")
            eventually(lambda: not (AWAY / "removed").exists(), "the old name stays")

    in_lab(tmp_path, work)
