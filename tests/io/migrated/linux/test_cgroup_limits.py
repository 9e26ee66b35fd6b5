"""A jail's cgroups account for its processes and keep them from exhausting the host."""

import contextlib
import os
import secrets
import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from migrated.linux import cgroup_limits, cgroups, guest_cgroup, systemd_scopes
from migrated.linux.cgroup_limits import MEMORY_SHARE, TASKS_LIMIT, GuestLimits, JobLimits
from migrated.linux.cgroups import Group, find_groups, groups_of, jail_parent
from omprotocol.errors import MosixError

pytestmark = pytest.mark.root


@pytest.fixture(autouse=True)
def _without_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend that there is no systemd, under which only a shim may create these groups."""
    monkeypatch.setattr(systemd_scopes, "has_systemd", lambda: False)


def in_jail(limits: GuestLimits) -> int:
    """Fork a process that joins the jail's groups and forks until that fails.  Returns its children, at most 20."""
    child = os.fork()
    if child == 0:
        born: list[int] = []
        try:
            limits.join()
            while len(born) < 20:
                if (pid := os.fork()) == 0:
                    signal.pause()
                born.append(pid)
        except BlockingIOError:
            pass  # EAGAIN: the limit
        finally:
            for pid in born:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
            os._exit(len(born))
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def test_a_jail_has_a_limit_for_memory_and_for_processes() -> None:
    limits = GuestLimits.create(secrets.token_hex(8))
    try:
        files = {file.name: file for path in limits.paths for file in Path(path).iterdir()}
        memory = files.get("memory.max") or files["memory.limit_in_bytes"]
        assert 0 < int(memory.read_text()) <= os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") * MEMORY_SHARE
        assert int(files["pids.max"].read_text()) == TASKS_LIMIT
        assert in_jail(limits) == 20
        files["pids.max"].write_text("4")
        assert in_jail(limits) == 3
    finally:
        assert limits.remove(60.0)
    assert not any(map(os.path.exists, limits.paths))


def test_under_systemd_jails_lie_in_a_delegated_scope_or_nowhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(systemd_scopes, "has_systemd", lambda: True)
    shims, guests = systemd_scopes.new_names()
    (tmp_path / "openmosix.slice" / guests).mkdir(parents=True)
    shim = Group(2, [], str(tmp_path), f"{tmp_path}/system.slice/{shims}/shims")
    assert jail_parent(shim) == f"{tmp_path}/openmosix.slice/{guests}"
    for other in ("system.slice/omdiscd.service", "user.slice/user-0.slice/session-1.scope"):
        assert jail_parent(shim._replace(path=f"{tmp_path}/{other}")) is None


def test_a_node_without_groups_takes_only_jobs_without_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd_scopes, "has_systemd", lambda: True)
    monkeypatch.setattr(cgroup_limits, "swap_bytes", lambda: 0)
    default_of_systemd = GuestLimits.create(secrets.token_hex(8), JobLimits(tasks=4915))
    default_of_systemd.enforce([os.getpid()])
    assert default_of_systemd.paths == []
    for limits in (JobLimits(tasks=8), JobLimits(memory_bytes=1 << 26), JobLimits(cpu_us=(50_000, 100_000))):
        with pytest.raises(MosixError, match="limit cannot be enforced here"):
            GuestLimits.create(secrets.token_hex(8), limits)


def test_a_job_that_swaps_at_its_limit_is_no_guest() -> None:
    mid = secrets.token_hex(8)
    with pytest.raises(MosixError, match="no swap"):
        GuestLimits.create(mid, JobLimits(memory_bytes=1 << 26, swap_bytes=1 << 30))
    assert find_groups(f"openmosix-jail-{mid}") == []


def test_a_node_with_swap_denies_it_to_a_jail_or_builds_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cgroup_limits, "swap_bytes", lambda: 1 << 30)
    mid = secrets.token_hex(8)
    if any("memory" in group.controllers for group in groups_of()):  # version 1
        with pytest.raises(MosixError, match="could be written to this node's swap"):
            GuestLimits.create(mid)
    else:
        limits = GuestLimits.create(mid)
        allowed = cgroups.read_words(limits.groups["memory"], "memory.swap.max")
        assert (limits.remove(60.0), allowed) == (True, ["0"])
    assert find_groups(f"openmosix-jail-{mid}") == []


def test_a_guest_in_the_groups_of_an_earlier_daemon_is_found_and_ended(run_label: str) -> None:
    mid = secrets.token_hex(8)
    own = next(group for group in groups_of() if group.version == 2 or "freezer" in group.controllers)
    elsewhere = Path(own.mount_point) / run_label
    freezer = elsewhere / f"openmosix-jail-{mid}" / f"openmosix-guest-{mid}"
    freezer.mkdir(parents=True)
    with subprocess.Popen(["sleep", "600"]) as guest:
        try:
            (freezer / "cgroup.procs").write_text(str(guest.pid))
            guest_cgroup.GuestCgroup(str(freezer)).freeze(60.0)
            assert guest_cgroup.end(mid, 60.0)
            assert guest.wait(60.0) == -signal.SIGKILL
        finally:
            guest.kill()
    elsewhere.rmdir()


def test_systemd_oomd_is_told_to_avoid_the_leaf_group_of_the_shims(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only systemd is left out.  The groups are real."""
    groups = [group for group in cgroups.groups_of() if group.version == 2 or "name=systemd" in group.controllers]
    scopes = [os.path.join(group.path, f"oomd-test-{secrets.token_hex(4)}") for group in groups]
    holder = contextlib.nullcontext(SimpleNamespace(pid=0))
    monkeypatch.setattr(systemd_scopes, "has_systemd", lambda: True)
    monkeypatch.setattr(systemd_scopes, "start_shims_scope", lambda *_: holder)
    monkeypatch.setattr(systemd_scopes, "start_guests_scope", lambda *_: holder.enter_result)
    monkeypatch.setattr(cgroups, "_holders", [])
    monkeypatch.setattr(cgroups, "_scope_paths", lambda _pid, name: scopes if "shims" in name else [])
    monkeypatch.setattr(cgroups, "_move", lambda _pid, path: os.makedirs(path))
    try:
        cgroups.leave_service()
        assert groups[0].version == 2
        assert os.getxattr(os.path.join(scopes[0], "shims"), "user.oomd_avoid") == b"1"
    finally:
        assert all(cgroups.remove_group(scope, 60.0) for scope in scopes)
