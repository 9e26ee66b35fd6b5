"""The doctor names what a machine cannot do, and what follows."""

import os
import pwd
import subprocess
import sys
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from omdiscd.doctor.abilities import home_folders, idle_polling, notifications, time_outs
from omdiscd.doctor.finding import Finding
from tests.support.mfs_lab import in_child


def account(folder: object) -> pwd.struct_passwd:
    return pwd.struct_passwd(("pat", "x", 1000, 1000, "", str(folder), "/bin/sh"))


def said(findings: list[Finding]) -> str:
    return "\n".join(f"{one.state}: {one.text}" for one in findings)


def test_each_file_system_of_home_folders_gets_its_line() -> None:
    kinds = {"/": "ext4", "/nowhere/net": "nfs4", "/nowhere/pool": "zfs", "/nowhere/unused": "nfs"}
    folders = ["/nowhere/a", "/nowhere/net/b", "/nowhere/net/c", "/nowhere/pool"]
    remote, local = said(home_folders(map(account, folders), kinds)).splitlines()
    assert remote.startswith("skipped: on /nowhere/net (nfs4), a job that has changed files is not recovered")
    assert "are not placed" in remote
    assert local.startswith("skipped: on /nowhere/pool (zfs), a job that has changed files is not recovered")
    assert "are not placed" not in local
    assert "with inotify does not move" in said(home_folders([account("/nowhere/a")], {"/": "overlay"}))
    assert said(home_folders([account("/nowhere/a")], kinds)) == "ok: on / (ext4)"


@pytest.mark.root
def test_a_nearly_full_disk_is_named(tmp_path: Path) -> None:
    def work() -> None:
        os.unshare(os.CLONE_NEWNS)
        fs_syscalls.mount("none", "/", None, fs_syscalls.MS_REC | fs_syscalls.MS_PRIVATE)
        fs_syscalls.mount("none", str(tmp_path), "tmpfs", 0, "size=9m")
        found = said(home_folders([account(tmp_path), account(tmp_path / "missing")], {str(tmp_path): "tmpfs"}))
        assert found.startswith(f"skipped: on {tmp_path} (tmpfs), the disk or a quota leaves 1 of 2 home folders less")

    in_child(work)


def test_an_unknown_c_library_is_named(tmp_path: Path) -> None:
    (library,) = {line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines() if "/libc.so" in line}
    usual, other = (bytes.fromhex(f"b80d000000 0f05 483d{low}f0ffff") for low in ("00", "02"))
    (copy := tmp_path / "libc.so.6").write_bytes(Path(library).read_bytes().replace(usual, other))
    command = [sys.executable, "-c", "from omdiscd.doctor.abilities import c_library; print(c_library())"]
    found = subprocess.check_output(command, env=os.environ | {"LD_LIBRARY_PATH": str(tmp_path)}, text=True)
    assert f"state='skipped', text='the code of {copy} is not known, so a program with a signal handler" in found


def test_low_limits_of_notifications_are_named(tmp_path: Path) -> None:
    (tmp_path / "inotify").mkdir()
    (tmp_path / "inotify/max_user_instances").write_text("128\n")
    assert said(notifications(tmp_path)).startswith("skipped: the kernel has no fanotify")
    (tmp_path / "fanotify").mkdir()
    assert said(notifications(tmp_path)).startswith("ok")
    (tmp_path / "fanotify/max_user_marks").write_text("100\n")
    assert said(notifications(tmp_path)).startswith("skipped: fs.fanotify.max_user_marks is 100, so a job that")


@pytest.mark.parametrize(("speed", "scale", "advised"), [(15000, 1, 0), (400, 1, 4), (400, 4, 0), (1, 1, 100)])
def test_a_slow_node_is_told_its_scale(speed: int, scale: int, advised: int) -> None:
    (found,) = time_outs(speed, scale)
    assert found.state == ("skipped" if advised else "ok")
    assert f"[timeouts] scale = {advised or scale} " in found.text


def test_a_machine_without_perf_events_is_told_what_follows(monkeypatch):
    monkeypatch.setattr("migrated.linux.switch_events._SYS_PERF_EVENT_OPEN", -1)
    assert idle_polling() == ["a sleeping job away costs more CPU time (perf_event_open: Function not implemented)"]
