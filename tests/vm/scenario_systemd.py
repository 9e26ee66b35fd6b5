"""Under systemd: a job's limits, delegated control groups, a stopped daemon, and an orderly poweroff."""

import pytest

from tests.vm.images import CONFIG, SCALE
from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for

LIMITED = f"python3 {PROGRAMS}/limited.py"
WORKER = f"python3 {PROGRAMS}/worker.py idle"
IN_SCOPE = "systemd-run --quiet --user --scope -p MemoryMax=100M -p CPUQuota=70% -p TasksMax=12"
KILLED = 128 + 9


def report_of(job: Job) -> str:
    job.goes_on()
    return job.lines[-1]


def jail_of(machine: Machine) -> str:
    """The control group of the one jail on this machine."""
    return machine.root("find /sys/fs/cgroup -name 'openmosix-jail-*'")


def assert_delegated(machine: Machine, jail: str) -> None:
    assert machine.root(f"systemctl show --value -p Delegate {jail.split('/')[-2]}") == "yes"


@on("12+12", "12+13")
def test_limits_hold_away(pair: Pair) -> None:
    one, two = pair
    job = one.start(f"{IN_SCOPE} {LIMITED}")
    at_home = report_of(job)
    assert at_home == "threads=11 score=0"
    job.migrate(two.number)
    assert report_of(job) == at_home
    jail = jail_of(two)
    assert jail.startswith("/sys/fs/cgroup/openmosix.slice/")
    assert_delegated(two, jail)
    assert two.root(f"cat {jail}/job/cpu.max") == "70000 100000"
    job.signal("USR1")
    assert job.wait() == KILLED
    assert "taken" not in job.lines


@on("12+12")
def test_a_guest_outlives_a_stop_of_the_daemon(pair: Pair) -> None:
    one, two = pair
    assert two.root("systemctl show --value -p WatchdogUSec omdiscd") == two.root(
        f"systemd-analyze timespan {30 * SCALE} | sed -n 's/ *Human: //p'"
    )
    job = one.start(WORKER)
    job.goes_on()
    job.migrate(two.number)
    two.root("systemctl stop omdiscd")
    job.goes_on()
    two.root("systemctl start omdiscd")
    pair.wait_until_ready()
    job.migrate("home")
    job.goes_on()


@on("12+12")
def test_a_machine_sends_its_guests_home_before_it_sleeps(pair: Pair) -> None:
    one, two = pair
    job = one.start(WORKER)
    job.goes_on()
    job.migrate(two.number)
    two.root(
        r"""
        mkdir -p /run/systemd/system/systemd-suspend.service.d
        printf '[Service]\nExecStart=\nExecStart=sh -c "ls /run/openmosix/hpc/remote >/run/asleep"\n' \
            >/run/systemd/system/systemd-suspend.service.d/stand-in.conf
        systemctl daemon-reload
        systemctl start suspend.target
        """
    )
    assert (two.root("cat /run/asleep"), job.where()) == ("", one.number)
    wait_for("the end of the block", lambda: "block" not in two.root("mosctl status"))
    job.migrate(two.number)
    job.goes_on()


@on("12+12")
@pytest.mark.last
def test_a_poweroff_sends_guests_home_and_names_the_one_that_cannot_leave(pair: Pair) -> None:
    one, two = pair
    free, stuck = one.start(WORKER), one.start(LIMITED)
    for job in (free, stuck):
        job.goes_on()
        job.migrate(two.number)
    stuck.signal("HUP")
    stuck.wait_for_line("reserved")
    assert stuck.where() == two.number
    two.root(f"cp {CONFIG} /root/settings; sed -i 's/^scale = .*/scale = 1/' {CONFIG}")  # It waits 60 s then.
    two.power_off()
    two.power_on()
    print(two.root("journalctl --boot -1 --lines 200"))  # shown if the scenario fails
    assert free.where() == one.number
    free.goes_on()
    assert stuck.wait() == KILLED
    log = two.root("journalctl --boot -1 --unit openmosix --output cat")
    assert f"shutdown.guest_left_behind pid={stuck.pid} home={one.number} " in log
    assert f"pid={free.pid} " not in log
    two.root(f"cp /root/settings {CONFIG}; systemctl restart omdiscd")
    pair.wait_until_ready()
    assert "block" not in two.root("mosctl status")
