"""An office as it is: Debian 12 and 13, a root on btrfs, no user namespaces, and three owners with uid 1000.

The settings are the defaults, except that the time-outs are stretched and the second machine is lent.  The third
has no user namespaces, so it sends jobs away but takes none of the others' owners.
"""

import contextlib
import json
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_builds import BUILD, WRITE_PROJECT
from tests.vm.scenario_installation import install
from tests.vm.scenario_recovery import recovered
from tests.vm.waiting import PATIENCE_S, wait_for

pytestmark = on("office")
POOL = f"python3 {PROGRAMS}/pool.py"
LOGIND = "org.freedesktop.login1"
LENT: dict[str, object] = {"lend": True, "owner_load": 64}
"""Only the keyboard counts, since the harness's own commands keep an emulated machine busy."""
MORE_WORK = r"""
for file in part?.c; do
    seq 100 | sed "s/.*/int ${file%.c}_&(int n) { int s = 0; while (n--) s += n * n % &; return s; }/" >>$file
done
"""
"""An emulated link has about 100 Mbit/s, which is rightly too slow for a compilation of a third of a second."""


@pytest.fixture
def office(pair: Pair) -> Pair:
    """The first scenario finds bare machines, and follows the README."""
    first, *others = pair
    if first.run("command -v mosctl").status:
        pair.each(lambda machine: install(machine, from_package=True, balancing=LENT if machine.number == 2 else {}))
        for machine in others:
            joined = machine.run(first.root("mosctl invite"), typed="n\n", timeout=3 * PATIENCE_S).check()
            print(joined)
            assert "will refuse" not in joined
        pair.wait_until_ready()
    return pair


def data(machine: Machine, command: str) -> Any:
    return json.loads(machine.run(f"mosctl --json {command}").output)["data"]


def test_the_doctor_says_what_a_machine_cannot_do(office: Pair) -> None:
    def examine(machine: Machine) -> None:
        findings = data(machine, f"doctor {machine.number % 3 + 1}")["findings"]
        print(*findings, sep="\n")
        failed = {one["check"] for one in findings if one["state"] != "ok"} - {"time-outs"}
        assert failed == ({"users", "move"} if machine.number == 2 else set())
        texts = {one["check"]: one["text"] for one in findings}
        assert texts["home-folders"] == f"on / ({machine.spec.root})"
        assert ("Linux 6.7 helps" in texts["features"]) == (machine.spec.release == 12)
        assert ("takes only declared accounts" if machine.number == 2 else "there and back") in texts["move"]
        assert ("takes only declared accounts; it refuses" in texts["users"]) == (machine.number == 2)
        assert ("bob (uid 1000 is carol there)" in texts["users"]) == (machine.number == 2)

    office.each(examine)


@pytest.mark.parametrize("node", [1, 2, 3])
def test_each_owners_build_spreads(office: Pair, node: int) -> None:
    home = list(office)[node - 1]
    home.user(WRITE_PROJECT + "rm part??.c part[7-9].c" + MORE_WORK)
    alone = home.user(BUILD.format(make="nomig make"), timeout=3 * PATIENCE_S)

    def spreads() -> bool:
        """The first one may have ended before a host has its jail."""
        assert home.user(BUILD.format(make="mostime 2>~/report make"), timeout=5 * PATIENCE_S) == alone
        print(report := home.user("cat report"))
        return bool(re.search(r"cc: \d+ runs, \d+ away", report))

    assert any(spreads() for _ in range(3))
    home.user("rm -r report project")


@pytest.mark.parametrize("node", [1, 2, 3])
def test_each_owners_pool_spreads(office: Pair, node: int) -> None:
    home = list(office)[node - 1]
    alone = home.user(f"touch enough; nomig {POOL}; rm enough")
    pool = home.start(f"mosrun --wide {POOL}")
    pool.goes_on()
    places = f"for pid in $(pgrep -P {pool.pid}); do cat /run/openmosix/hpc/pid/$pid/where; done"
    wait_for("a worker away", lambda: set(home.root(places).split()) - {"0"}, 2 * PATIENCE_S, pause=5)
    pool.goes_on()
    home.user("touch enough")
    assert (pool.wait(), set(pool.lines)) == (0, {alone})
    home.user("rm enough")


def test_a_placed_program_is_recalled_without_user_namespaces(office: Pair) -> None:
    """It starts as a shell, so its deputy has to become another program."""
    host, _, home = office
    assert "No space left on device" in home.run("unshare --user true").output

    def placed() -> Job | None:
        """Until the host has its jail, `mosrun` moves the job instead."""
        home.end_jobs()
        job = home.start(f"mosrun -{host.number} sh -c 'exec python3 {PROGRAMS}/recalled.py'")
        job.wait_for_line("waiting")
        return None if home.run(f"ls /run/openmosix/placers/*/jobs/{job.pid}.*").status else job

    job = wait_for("a placed job", placed, 3 * PATIENCE_S)
    assert job.where() == host.number
    job.signal("USR1")
    python = home.root("realpath /usr/bin/python3")
    assert job.wait_for_line("exe") == f"exe {python}"
    assert (job.where(), home.root(f"readlink /proc/{job.pid}/exe")) == (home.number, python)
    job.signal("USR1")
    assert job.wait() == 7


@contextlib.contextmanager
def at_the_screen(machine: Machine, session_class: str, session_type: str) -> Iterator[str]:
    """A session in the foreground of seat0, opened through PAM as a display manager does.  Yields its D-Bus object."""
    session = f"-E XDG_SESSION_CLASS={session_class} -E XDG_SESSION_TYPE={session_type} -E XDG_SEAT=seat0 -E XDG_VTNR=7"
    login = f"--uid {machine.owner} -p PAMName=login -p TTYPath=/dev/tty7 -p StandardInput=tty"
    machine.root(f"systemd-run --collect --unit screen {login} {session} sleep infinity")
    try:
        number = wait_for("the session", lambda: machine.root("loginctl show-seat seat0 --value -p Sessions"))
        machine.root(f"loginctl activate {number}")
        wait_for("its turn", lambda: machine.root("loginctl show-seat seat0 --value -p ActiveSession") == number)
        yield machine.root(f"busctl call {LOGIND} /org/freedesktop/login1 {LOGIND}.Manager GetSession s {number}")[2:]
    finally:
        machine.root("systemctl stop screen")
        wait_for("the logout", lambda: not machine.root("loginctl show-seat seat0 --value -p Sessions"))


def test_only_an_owner_at_the_keyboard_sends_a_guest_home(office: Pair) -> None:
    home, host, _ = office

    def hint(session: str, name: str, *values: str) -> None:
        host.root("\n".join(f"busctl call {LOGIND} {session} {LOGIND}.Session Set{name}Hint b {one}" for one in values))

    def is_in_use() -> bool:
        return "its owner is using" in host.root("mosctl status")

    def stays() -> None:
        """For several looks of the daemon, at a seat that logind does not call idle."""
        assert host.root("loginctl show-seat seat0 --value -p IdleHint") == "no"
        for _ in range(10):
            job.goes_on()
        assert (is_in_use(), job.where()) == (False, host.number)

    job = home.start(f"nomig {WORKER} idle")
    job.goes_on()
    job.migrate(host.number)
    with at_the_screen(host, "greeter", "x11"):
        stays()
    with at_the_screen(host, "user", "wayland") as desktop:
        stays()
        hint(desktop, "Idle", "true", "false")
        wait_for("the guest at home", lambda: job.where() == home.number, pause=3)
        wait_for("the cause", lambda: "because the owner of its host" in home.user(f"mosctl explain {job.pid}"))
        assert "its owner is using" in job.try_to_migrate(host.number).output
        hint(desktop, "Locked", "true")
        wait_for("the effect of the lock", lambda: not is_in_use())
    with at_the_screen(host, "user", "tty"):
        host.root("touch -a /dev/tty7")  # as the kernel does for a key
        wait_for("the effect of a key", is_in_use)
        host.root("touch -a -d '6 minutes ago' /dev/tty7")
        wait_for("its end", lambda: not is_in_use())
    job.signal("USR1")
    assert job.wait() == 7
    job.assert_no_line_lost()


@pytest.mark.last
def test_jobs_that_have_overwritten_files_on_btrfs_and_under_a_quota_outlive_their_host(office: Pair) -> None:
    host, home, _ = office
    home.root(
        f"""
        truncate -s 3G /srv/disk; mkfs.ext4 -q -O quota -E lazy_journal_init,root_owner=1000:1000 /srv/disk
        mount --mkdir -o loop,usrquota /srv/disk /srv/limited
        python3 {PROGRAMS}/set_quota.py /srv/limited 1000 2000
        """
    )
    before, jobs = recovered(home), {}
    for directory in (f"/home/{home.owner}", "/srv/limited"):
        home.user(f"echo 0 >{directory}/state")
        jobs[directory] = job = home.start(f"env -C {directory} nomig python3 {PROGRAMS}/overwrites.py")
        job.wait_for_line("waiting")
        job.migrate(host.number)
    home.user(f"touch {' '.join(f'{directory}/go' for directory in jobs)}")
    sizes = "stat -c %s state /srv/limited/state"  # a reader could make the recovery wait
    wait_for("their writes", lambda: home.user(sizes) == "1\n1", pause=5)
    print(home.user("mps --recovery"))
    host.reset()
    wait_for("their recovery", lambda: recovered(home) == before + 2, 2 * PATIENCE_S, pause=5)
    for directory, job in jobs.items():
        home.user(f"touch {directory}/end")
        assert (job.wait(), home.user(f"cd {directory}; cat state; rm go end state")) == (7, "1")
    home.root("umount --lazy /srv/limited; rm /srv/disk")
    office.wait_until_ready()
