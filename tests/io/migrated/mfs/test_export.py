"""Which files a file server exports, and with whose permissions."""

import contextlib
import os
import signal
import stat
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.server.export import Export
from tests.support.mfs_lab import AWAY, HOME, USER, in_child, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]


def test_export_is_what_the_process_sees_without_kernel_file_systems(tmp_path: Path) -> None:
    def work() -> None:
        ready_read, ready_write = os.pipe()
        pid = os.fork()
        if pid == 0:
            try:
                _become_chrooted(ready_write)
            finally:
                os._exit(1)
        os.close(ready_write)
        assert os.read(ready_read, 5) == b"ready"
        try:
            with mounted(view=Export(pid=pid)):
                assert sorted(os.listdir(AWAY)) == ["disk", "file", "proc", "sys", "tmp dir"]
                assert os.listdir(AWAY / "proc") == []
                assert os.listdir(AWAY / "sys") == []
                assert (AWAY / "tmp dir" / "inside").read_text() == "tmpfs"
                inner = os.stat(AWAY / "tmp dir")
                assert inner.st_ino != os.stat(AWAY).st_ino
                names = {entry.name: entry.inode() for entry in os.scandir(AWAY / "tmp dir")}
                assert names["sub"] == os.stat(AWAY / "tmp dir" / "sub").st_ino
                (AWAY / "tmp dir" / "new").write_text("x")
                with contextlib.suppress(OSError):
                    os.symlink("/../../file", AWAY / "up")
                assert (AWAY / ".." / "away" / "file").read_text() == "in the chroot"
            assert Path(f"/proc/{pid}/root/tmp dir/new").read_text() == "x"
        finally:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            os.close(ready_read)

    in_lab(tmp_path, work)


def _become_chrooted(ready_fd: int) -> None:
    os.unshare(os.CLONE_NEWNS)
    for name in ("disk", "proc", "sys", "tmp dir"):
        (HOME / name).mkdir()
    (HOME / "file").write_text("in the chroot")
    fs_syscalls.mount("none", str(HOME / "proc"), "proc", 0)
    fs_syscalls.mount("none", str(HOME / "sys"), "sysfs", 0)
    fs_syscalls.mount("none", str(HOME / "tmp dir"), "tmpfs", 0)
    (HOME / "tmp dir" / "inside").write_text("tmpfs")
    (HOME / "tmp dir" / "sub").mkdir()
    os.chroot(HOME)
    os.chdir("/")
    os.write(ready_fd, b"ready")
    signal.pause()


def test_a_write_by_a_user_clears_set_user_id_bits(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "program").write_text("x")
        os.chown(HOME / "program", USER, USER)
        (HOME / "program").chmod(0o6777)
        with mounted():

            def overwrite() -> None:
                os.setgroups([])
                os.setresgid(USER + 1, USER + 1, USER + 1)
                os.setresuid(USER + 1, USER + 1, USER + 1)
                (AWAY / "program").write_text("y")

            in_child(overwrite)
        assert stat.S_IMODE((HOME / "program").stat().st_mode) == 0o777

    in_lab(tmp_path, work)


def test_files_of_other_users_under_a_server_of_root(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "shared").mkdir()
        os.chown(HOME / "shared", 0, 4321)
        (HOME / "shared").chmod(0o2777)
        with mounted():

            def make() -> None:
                os.umask(0o002)
                os.setresgid(USER, USER, USER)
                os.setresuid(USER, USER, USER)
                (AWAY / "shared" / "file").touch(mode=0o666)
                os.mkdir(AWAY / "shared" / "dir")
                os.symlink("x", AWAY / "link")

            in_child(make)
            (AWAY / "shared" / "roots").touch()
        file, directory = (HOME / "shared" / "file").stat(), (HOME / "shared" / "dir").stat()
        assert (file.st_uid, file.st_gid, stat.S_IMODE(file.st_mode)) == (USER, 4321, 0o664)
        assert (directory.st_uid, directory.st_gid) == (USER, 4321)
        assert stat.S_IMODE(directory.st_mode) == 0o2775
        assert (HOME / "shared" / "roots").stat().st_uid == 0

    in_lab(tmp_path, work)
