"""Private uids on Debian 12 and 13, with AppArmor's profiles loaded and no user namespaces for ordinary users."""

import json
from collections.abc import Iterator

import pytest

from migrated.daemon.guest_uids import PRIVATE_UIDS
from tests.vm.job import Job
from tests.vm.machine import WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S, wait_for

pytestmark = [on("12+13"), pytest.mark.parametrize("release", [12, 13], ids=["host-12", "host-13"])]
FACTS = """
coproc JOB {{ exec {prefix} python3 /mnt/tests/e2e/programs/identity_facts.py "$(mktemp -d)" - lean; }}
read -r -u ${{JOB[0]}}
{move}
kill -USR1 $JOB_PID; /bin/kill -q 1 -s RTMIN $JOB_PID; echo >&${{JOB[1]}}
read -r -u ${{JOB[0]}} facts
echo "[$(cat /run/openmosix/hpc/pid/$JOB_PID/where), $facts]"
kill $JOB_PID
"""
ATTEMPTS = ("cat /proc/{}/environ", "ls /proc/{}/cwd/", "kill -0 {}", "renice -n 19 {}", "prlimit --core=0 --pid {}")


@pytest.fixture
def machines(pair: Pair, release: int) -> Iterator[tuple[Machine, Machine]]:
    """Home, and the host with that release."""
    restrict = "/usr/lib/apparmor/apparmor.systemd reload; sysctl kernel.unprivileged_userns_clone=0"
    pair.each(lambda machine: machine.root(restrict, timeout=3 * PATIENCE_S))
    home, host = sorted(pair, key=lambda machine: machine.spec.release == release)
    assert "(enforce)" in host.root("cat /sys/kernel/security/apparmor/profiles")
    assert host.run("unshare --user true", user=host.owner).status != 0
    yield home, host
    pair.each(lambda machine: machine.root("aa-teardown; sysctl kernel.unprivileged_userns_clone=1"))


def moved(home: Machine, host: Machine) -> Job:
    job = home.start(f"nomig {WORKER} threads")
    job.goes_on()
    job.migrate(host.number)
    return job


def placed(home: Machine, host: Machine) -> Job:
    def attempt() -> Job | None:
        """Until the host has its jail, `mosrun` moves the job instead."""
        home.end_jobs()
        job = home.start(f"mosrun -{host.number} {WORKER} idle")
        job.goes_on()
        return None if home.run(f"ls /run/openmosix/placers/*/jobs/{job.pid}.*").status else job

    return wait_for("a placed job", attempt, 3 * PATIENCE_S)


def body_on(host: Machine) -> int:
    (pid,) = host.root("ls /run/openmosix/hpc/remote").split()
    return int(pid)


@pytest.mark.parametrize("way", ["moved", "placed"])
def test_a_guest_is_closed_to_its_uid_and_sees_itself_as_at_home(machines: tuple[Machine, Machine], way: str) -> None:
    home, host = machines
    if way == "placed":
        home.configure(balancing={"place_at_exec": "all"})  # identity_facts.py forks
    job = moved(home, host) if way == "moved" else placed(home, host)
    body = body_on(host)
    assert int(host.root(f"stat -c %u /proc/{body}")) in PRIVATE_UIDS
    assert [one for one in ATTEMPTS if host.run(one.format(body), user=host.owner).status == 0] == []

    def facts(prefix: str, move: str = "") -> list[object]:
        return list(json.loads(home.user(FACTS.format(prefix=prefix, move=move), timeout=3 * PATIENCE_S)))

    _, expected = facts("nomig")
    away = facts("nomig", f"migrate $JOB_PID {host.number}") if way == "moved" else facts(f"mosrun -{host.number}")
    assert away == [host.number, expected]
    job.migrate("home")
    job.goes_on()
    job.assert_no_line_lost()
    assert 'apparmor="DENIED"' not in host.root("journalctl -b -k -o cat")


def test_a_guest_keeps_what_only_root_could_give_it(machines: tuple[Machine, Machine]) -> None:
    """Root of its user namespace could not set any of these."""
    home, host = machines
    show = "cat /proc/{0}/limits /proc/{0}/oom_score_adj; ionice -p {0}; ps -o nice= {0}"
    job = home.start(f"nomig {WORKER} idle")
    job.goes_on()
    home.root(
        f"""
        prlimit --pid {job.pid} --memlock=unlimited --msgqueue=unlimited --nice=40
        renice -n -18 {job.pid}; ionice -c 1 -p {job.pid}; choom -n -100 -p {job.pid}
        """
    )

    def settings(machine: Machine, pid: int) -> list[str]:
        return [line for line in machine.root(show.format(pid)).splitlines() if "core file" not in line]

    expected = settings(home, job.pid)
    job.migrate(host.number)
    assert settings(host, body_on(host)) == expected
