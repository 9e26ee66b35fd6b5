"""The README's commands, typed where the owner of a Debian 13 desktop types them."""

import re

import pytest

from tests.vm.machine import PROGRAMS, WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_builds import WRITE_PROJECT
from tests.vm.terminal import Terminal, at_the_seat, in_a_window
from tests.vm.waiting import PATIENCE_S, wait_for

pytestmark = on("13+13")
BUILD = "cd project; rm -f program *.o; {below} bash -c 'make -s -j$(nproc)'; sha256sum program *.o; ./program"
POOL = f"python3 {PROGRAMS}/pool.py 1000000"
SNAP = """profile snap.code.code flags=(attach_disconnected, mediate_deleted, complain) {
    /** rwlkmix, / r, signal, unix, ptrace,
}"""


def build_spreads(home: Machine, terminal: Terminal, alone: str) -> bool:
    assert terminal.run(BUILD.format(below="mostime >$(tty) 2>report mosrun --wide")) == alone
    print(report := home.user("cat project/report"))
    return bool(re.search(r"cc: \d+ runs, \d+ away", report))


def is_kept_awake(machine: Machine) -> bool:
    return bool(re.search(r"openMosix .* sleep .* block", machine.root("systemd-inhibit --list --no-pager")))


def check_pool(pair: Pair, terminal: Terminal, alone: str) -> None:
    home, _ = pair
    terminal.start(f"mosrun --wide {POOL}; rm enough")
    places = f"for pid in $(pgrep -u {home.owner} python3); do cat /run/openmosix/hpc/pid/$pid/where; done"
    wait_for("a worker away", lambda: "2" in home.run(places).output.split(), 2 * PATIENCE_S, pause=5)
    pair.each(lambda machine: wait_for("the inhibitor", lambda: is_kept_awake(machine), pause=5))
    home.user("more=$(($(wc -l <output) + 2)); until (($(wc -l <output) >= more)); do sleep 3; done; touch enough")
    assert set(terminal.finish().splitlines()) == {alone}


@pytest.mark.last
def test_a_build_and_a_pool_spread_from_a_seat_and_from_a_window(pair: Pair) -> None:
    home, _ = pair
    home.user(WRITE_PROJECT + "rm part??.c")
    built = home.user(BUILD.format(below="nomig"), timeout=3 * PATIENCE_S)
    computed = home.user(f"touch enough; nomig {POOL}; rm enough")
    for shell, sign in ((at_the_seat, "XDG_SEAT=seat0"), (in_a_window, "/user@1000.service/")):
        # New daemons for each shell: a balancer that has seen one short pool end does not move the next.
        pair.each(lambda machine: machine.configure(balancing={"automatic": True}))
        with shell(home) as terminal:
            print(facts := terminal.run("grep Cap /proc/self/status; cat /proc/self/cgroup; env | grep XDG"))
            assert (sign in facts, "CapInh:\t0000000800000000" in facts) == (True, True)
            print(report := terminal.run("mosctl doctor"))
            assert {"shell", "move", "placement", "clock"} <= set(re.findall(r"^  ok +(\S+)", report, re.MULTILINE))
            # The first build may have ended before its compiler is known, or its host has a jail.
            assert any(build_spreads(home, terminal, built) for _ in range(3))
            check_pool(pair, terminal, computed)
    pair.each(lambda machine: wait_for("the inhibitor's end", lambda: not is_kept_awake(machine), pause=5))
    home.user("rm -r project")


def test_a_job_of_a_classic_snap_runs_on_a_host_without_its_profile(pair: Pair) -> None:
    home, host = pair
    home.root(f"echo '{SNAP}' | apparmor_parser --replace")
    in_snap = "aa-exec -p snap.code.code"
    job = home.start(f"{in_snap} {WORKER} idle")
    job.goes_on()
    for destination in (host.number, "home"):
        job.migrate(destination)
        job.goes_on()
    assert home.root(f"cat /proc/{job.pid}/attr/current") == "snap.code.code (complain)"
    home.user(f"{in_snap} migrate {job.pid} checkpoint saved; rm saved")
    assert "ok      placement" in home.user(f"{in_snap} mosctl doctor", timeout=3 * PATIENCE_S)


def test_no_job_moves_to_a_clock_that_differs_and_the_doctor_says_so(pair: Pair) -> None:
    home, host = pair
    job = home.start(f"{WORKER} idle")
    job.goes_on()
    host.root("date -s '10 minutes'")
    report = home.run("mosctl doctor", timeout=3 * PATIENCE_S).output
    refused = home.run(f"migrate {job.pid} {host.number}")
    host.root("date -s '10 minutes ago'")
    assert re.search(r"the clock of node \d+ is (59|60)\d s ahead", refused.output), refused.output
    assert re.search(r"FAILED +clock +its clock is (59|60)\d s ahead", report), report
