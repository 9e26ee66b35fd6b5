"""Jobs of `mosrun --wide` and `mosrun -l` inside a service of systemd."""

import contextlib
from collections.abc import Iterator

import pytest

from tests.vm.machine import WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_builds import WRITE_PROJECT, placed_on
from tests.vm.waiting import PATIENCE_S, wait_for

UNIT = "runner.service"
RUN = f"systemd-run --quiet --unit={UNIT} --uid=om"
WORKERS = f"sh -c 'for n in 1 2 3; do {WORKER} busy & done; wait'"


@contextlib.contextmanager
def service(pair: Pair, command: str) -> Iterator[None]:
    """Run a service on the first machine.  Its stop must need no SIGKILL, and leave no process on either machine."""
    home, host = pair
    home.root(f"{RUN} -p TimeoutStopSec={PATIENCE_S / 2} {command}")
    try:
        yield
    finally:
        result = home.root(f"systemctl stop {UNIT}; systemctl show --value -p Result {UNIT}; systemctl reset-failed")
    assert result != "timeout"
    assert not programs_on(home)
    # The stop can interrupt a move.  Its copy, which has never run, is removed when the host learns of that.
    wait_for("an empty host", lambda: not programs_on(host))


def programs_on(machine: Machine) -> set[str]:
    return {name for name in ("python3", "excluded", "make", "cc", "cc1") if workers_on(machine, name)}


def workers_on(machine: Machine, name: str = "python3") -> list[str]:
    """The PIDs of om's processes with this name, and of guests, which have private uids."""
    rows = map(str.split, machine.run(f"ps -C {name} -o pid=,uid=").output.splitlines())
    return [pid for pid, uid in rows if uid != "0"]


def why_stays(home: Machine, name: str = "python3") -> str:
    wait_for("the workers", lambda: len(workers_on(home, name)) == 3)
    return home.root(f"mosctl explain {workers_on(home, name)[0]}")


def has_job_away(home: Machine) -> bool:
    places = f"for pid in $(cat /sys/fs/cgroup/system.slice/{UNIT}/cgroup.procs); do cat $pid/where; done"
    return "2" in home.run(f"cd /run/openmosix/hpc/pid; {places}").output.splitlines()


@on("ptrace")
@pytest.mark.last
def test_mosrun_is_consent_inside_a_service(pair: Pair) -> None:
    """One scenario, because each change of the settings restarts the daemon."""
    home, host = pair
    home.configure(balancing={"automatic": True, "exclude_programs": ["excluded"]})
    with service(pair, WORKERS):
        assert "it is a system service" in why_stays(home)
        assert not workers_on(host)

    with service(pair, f"-p TasksMax=50 mosrun --wide {WORKERS}"):
        wait_for("a moved worker", lambda: has_job_away(home), pause=5)
        assert workers_on(host)
        assert "50" in host.root("cat /sys/fs/cgroup/openmosix.slice/*/openmosix-jail-*/job/pids.max").split()

    with service(pair, f"-p MemoryMax=500M mosrun --wide {WORKERS}"):
        assert f"it shares the memory limit of {UNIT}" in why_stays(home)
        assert "--wide counts only this node: its programs would share" in home.root(f"journalctl -o cat -u {UNIT}")
        assert not workers_on(host)

    home.root("ln -sf /usr/bin/python3 /tmp/excluded")
    with service(pair, f"mosrun -l {WORKERS.replace('python3', '/tmp/excluded')}"):
        assert "exclude_programs" in why_stays(home, "excluded")
        assert not workers_on(host, "excluded")

    home.user(WRITE_PROJECT)
    before = placed_on(host)
    with service(pair, "mosrun -l sh -c 'while make -sB -j4 -C ~/project; do :; done'"):
        wait_for("a placed compiler", lambda: placed_on(host) > before and has_job_away(home), pause=5)
    home.root("rm -r /tmp/excluded ~om/project")


@on("ptrace")
def test_the_stop_of_a_service_reaches_a_child_that_was_forked_away(pair: Pair) -> None:
    home, host = pair
    with service(pair, f"mosrun -l bash -c 'kill -STOP $BASHPID; {WORKER} idle; true'"):
        pid = home.root(f"systemctl show --value -p MainPID {UNIT}")
        wait_for("the shell's stop", lambda: home.root(f"ps -o state= {pid}") == "T")
        home.root(f"migrate {pid} {host.number}; kill -CONT {pid}")
        wait_for("the child", lambda: workers_on(host))
