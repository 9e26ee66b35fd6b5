"""No process is lost or duplicated by kills and link cuts at exact steps of a move.

`make faults` runs every fault at every step.
"""

import json
import os
import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from migrated.guest.main import CONNECT_TIMEOUT_S, NEVER_RAN
from omlab.node import Node
from omlab.process import PIPE
from tests.e2e.conftest import read_line
from tests.support.clusters import ask, own_cluster, start_daemons
from tests.support.fault_lab import GRACE_S, LEASE_S, PYTHON, FaultLab, Mover, Program, held
from tests.support.recovery_lab import crash, losses, reported_losses
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.fixture(scope="module")
def cluster_of_faults(run_label: str) -> Iterator[FaultLab]:
    with own_cluster(3, f"{run_label}-faults", start_daemon=False) as cluster:
        yield FaultLab(cluster, brief=(3,))


@pytest.fixture
def lab(cluster_of_faults: FaultLab) -> Iterator[FaultLab]:
    yield cluster_of_faults
    cluster_of_faults.wait_clean()


@pytest.mark.parametrize("step", [slow("home-accepted"), "home-frozen", slow("home-ready"), "home-committed"])
def test_a_home_shim_killed_before_the_copy_runs_leaves_it_at_home(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        with held(lab.home, step) as reached:
            mover = program.move()
            lab.kill(lab.home, reached())
        assert "it runs at home" in mover.result().stderr
        program.goes_on()
        program.ends()


@pytest.mark.slow
def test_a_host_that_accepts_and_starts_no_shim_leaves_it_at_home(lab: FaultLab) -> None:
    with Program(lab, "accepted") as program:
        with held(lab.host, "guest-offered") as accepted:
            mover = program.move()
            accepted()
            program.goes_on()
            lab.host.kill_daemon()
        assert "ended the connection without an answer" in mover.result().stderr
        lab.host.start_daemon()
        lab.wait_for_map()
        program.goes_on()
        program.ends()


def test_the_reservation_for_an_unmovable_process_is_released(lab: FaultLab) -> None:
    guests = lab.host.path_of("/run/openmosix/guests")
    fates = set(guests.glob("*.fate"))
    traced = "import ctypes, os; ctypes.CDLL(None).ptrace(0, 0, 0, 0); os.write(1, b'.'); os.read(0, 1)"
    with lab.home.popen([PYTHON, "-c", traced], stdin=PIPE, stdout=PIPE) as process:
        assert process.stdout is not None
        process.stdout.read(1)
        refused = lab.home.run(["migrate", str(process.pid), "2"], check=False)
        assert "traced" in refused.stderr
        (fate,) = lab.host.wait_for(lambda: set(guests.glob("*.fate")) - fates, "its end", CONNECT_TIMEOUT_S / 2)
        lab.wait_clean()
        assert fate.read_text() == NEVER_RAN


@pytest.mark.parametrize(
    ("node", "step"), [slow("home", "home-frozen"), ("home", "home-committed"), slow("host", "guest-go")]
)
def test_a_process_tree_stays_intact_at_home(lab: FaultLab, node: str, step: str) -> None:
    there = lab.home if node == "home" else lab.host
    with Program(lab, step, tree=True) as program:
        with held(there, step) as reached:
            mover = program.move()
            lab.kill(there, reached())
        assert mover.result().returncode == 255
        program.goes_on()
        program.ends()


@pytest.mark.parametrize("step", ["home-deputy-pages", "home-away"])
def test_a_home_shim_killed_afterwards_is_a_death_that_is_reported(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        with held(lab.home, step) as reached:
            mover = program.move()
            lab.kill(lab.home, reached())
        program.was_killed()
        assert mover.result().returncode == 255


@pytest.mark.parametrize("step", [slow("guest-prepare"), "guest-gate", "guest-go"])
def test_a_guest_shim_killed_before_the_copy_runs_leaves_it_at_home(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        with held(lab.host, step) as reached:
            mover = program.move()
            lab.kill(lab.host, reached())
        assert mover.result().returncode == 255
        program.goes_on()
        program.ends()


def test_a_body_without_effects_is_discarded(lab: FaultLab) -> None:
    with Program(lab, "effectless", quiet=True) as program:
        with held(lab.host, "guest-running") as reached:
            mover = program.move()
            lab.kill(lab.host, reached())
        assert mover.result().returncode == 255
        program.goes_on()
        program.ends()


@pytest.mark.slow
def test_a_start_that_home_has_given_up_ends_on_the_host(lab: FaultLab) -> None:
    with Program(lab.at_home_on(3), "given-up") as program, held(lab.host, "guest-ran") as reached:
        mover = program.move()
        reached()
        assert "took too long" in mover.result().stderr
        lab.wait_clean()
        program.goes_on()
        program.ends()


def test_the_loss_of_an_unconfirmed_body_with_effects_is_reported(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    recovered, lost = losses(brief.home)
    with Program(brief, "unconfirmed", deaf=True) as program:
        with held(lab.host, "guest-running") as reached:
            mover = program.move()
            shim, size = reached(), program.log.stat().st_size
            brief.home.wait_for(lambda: program.log.stat().st_size > size, "a write of the body")
            crash(lab.host, [shim])
        program.was_killed()
        mover.join()
        assert program.pid in reported_losses(brief.home)
    assert losses(brief.home) == (recovered, lost + 1)


@pytest.mark.parametrize(("node", "step"), [("home", "home-pages"), ("host", "guest-gate")])
def test_criu_killed_leaves_it_at_home(lab: FaultLab, node: str, step: str) -> None:
    there = lab.home if node == "home" else lab.host
    with Program(lab, step, user="om") as program:
        with held(there, step) as reached:
            mover = program.move()
            reached()
            for pid in lab.resting_criu(there, step):
                lab.kill(there, pid)
        assert mover.result().returncode == 255
        program.goes_on()
        program.ends()


@pytest.mark.parametrize("step", ["home-frozen", slow("home-committed")])
def test_a_daemon_killed_in_the_middle_of_a_move_is_not_needed_for_it(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        with held(lab.home, step) as reached:
            mover = program.move()
            reached()
            lab.home.kill_daemon()
            lab.host.kill_daemon()
            if step == "home-frozen":
                start_daemons(lab.home, lab.host)
        if step == "home-committed":  # a copy that waits there for longer than its lease does not start
            start_daemons(lab.home, lab.host)
        assert mover.result().returncode != 0
        lab.home.wait_for(lambda: program.node() == 2, "the process on node 2")
        program.goes_on()
        lab.wait_for_map()
        assert program.move("home").result().returncode == 0
        program.ends()


@pytest.mark.parametrize(
    ("node", "step"),
    [("home", "home-frozen"), slow("home", "home-ready"), ("host", "guest-ran"), slow("home", "home-running")],
)
def test_a_process_killed_during_its_move_is_dead_once(lab: FaultLab, node: str, step: str) -> None:
    with Program(lab, step) as program:
        with held(lab.home if node == "home" else lab.host, step) as reached:
            mover = program.move()
            reached()
            program.process.send_signal(signal.SIGKILL)
        program.was_killed()
        mover.join()


@pytest.mark.parametrize("step", ["home-refilling", "home-home"])
def test_a_shim_killed_on_the_way_home_is_a_death_that_is_reported(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        assert program.move().result().returncode == 0
        with held(lab.home, step) as reached:
            mover = program.move("home")
            lab.kill(lab.home, reached())
        program.was_killed()
        mover.join()


@pytest.mark.parametrize("step", [slow("home-captured"), "home-refilled"])
def test_a_process_killed_on_its_way_home_is_dead_once(lab: FaultLab, step: str) -> None:
    with Program(lab, step) as program:
        assert program.move().result().returncode == 0
        with held(lab.home, step) as reached:
            mover = program.move("home")
            reached()
            program.process.send_signal(signal.SIGKILL)
        program.was_killed()
        mover.join()


def test_two_moves_of_one_process_at_once_are_one_move(lab: FaultLab) -> None:
    with Program(lab, "twice") as program:
        with held(lab.home, "home-frozen") as reached:
            first = program.move(2)
            reached()
            second = Mover(lab.home, program.process, 3).result()
        assert second.returncode == 255
        assert "already sent" in second.stderr
        assert first.result().returncode == 0
        assert program.node() == 2
        program.goes_on()
        program.ends()


def request_move(home: Node, client: socket.socket, pid: int) -> None:
    """Return when the daemon has read a request to move the process to node 2."""
    client.connect(str(home.path_of("/run/openmosix/control")))
    client.sendall(b'{"v": 1, "verb": "migrate", "args": {"pid": %d, "to": 2}}\n' % pid)
    ask(home, "status")


def answer_on(client: socket.socket) -> dict:
    with client.makefile() as lines:
        return next(line for line in map(json.loads, lines) if "ok" in line)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["home-finished", "home-over"])
def test_a_move_requested_while_migrating_back_starts_from_home(lab: FaultLab, step: str) -> None:
    with Program(lab, "met") as program, socket.socket(socket.AF_UNIX) as second:
        assert program.move().result().returncode == 0
        with held(lab.home, step) as reached:
            first = program.move("home")
            reached()
            request_move(lab.home, second, program.pid)
        assert first.result().returncode == 0
        assert (answer := answer_on(second))["ok"], answer
        assert program.node() == 2
        program.goes_on()
        program.ends()


def test_a_parent_leaves_when_the_return_of_its_child_has_ended(lab: FaultLab) -> None:
    script = "sleep 600 >/dev/null 2>&1 & echo $!; read line; kill $!; exit 7"
    with lab.home.popen(["sh", "-c", script], stdin=PIPE, stdout=PIPE) as parent:
        child = int(read_line(parent))
        lab.home.wait_for(lambda: lab.home.path_of(f"/proc/{child}/comm").read_text() == "sleep\n", "its exec")
        ask(lab.home, "migrate", pid=child, to=2)
        with ThreadPoolExecutor(1) as pool, socket.socket(socket.AF_UNIX) as second:
            with held(lab.home, "home-finished") as reached:
                first = pool.submit(ask, lab.home, "migrate", pid=child, to="home")
                reached()
                request_move(lab.home, second, parent.pid)
                lab.home_shim(child)  # by its answer, the shim has read the daemon's request
            assert first.result()["in_place"]
            assert (answer := answer_on(second))["ok"], answer
        assert [entry["pid"] for entry in ask(lab.home, "away")["away"]] == [parent.pid]
        parent.communicate(b"\n")
        assert parent.returncode == 7


def test_a_host_that_cannot_restore_a_process_says_why(lab: FaultLab) -> None:
    with Program(lab, "why") as program:
        with held(lab.host, "guest-prepare") as reached:
            mover = program.move()
            reached()
            (guest,) = [path for path in lab.host.path_of("/run/openmosix/guests").iterdir() if path.is_dir()]
            (guest / "jail").write_text("in the way")
        assert "could not restore process" in mover.result().stderr
        program.goes_on()
        program.ends()


def test_a_node_may_refuse_processes_of_root(lab: FaultLab) -> None:
    with Program(lab, "of-root") as program:
        assert "takes no processes of root" in program.move(3).result().stderr
        explained = lab.home.run(["mosctl", "explain", str(program.pid), "3"]).stdout
        assert "node 3 takes no processes of root" in explained.splitlines()[0]
        program.goes_on()
    with Program(lab, "of-a-user", user="om") as program:
        assert program.move(3).result().returncode == 0
        program.goes_on()
        program.ends()


@pytest.mark.slow  # as in the soak test
def test_many_move_at_once(lab: FaultLab) -> None:
    with ExitStack() as stack:
        programs = [stack.enter_context(Program(lab, f"many{number}")) for number in range(6)]
        for to in (2, "home"):
            for mover in [program.move(to) for program in programs]:
                assert mover.result().returncode == 0, mover.result().stderr
            for program in programs:
                program.goes_on()
        for status, program in enumerate(programs):
            program.ends(status)


@pytest.mark.slow
def test_an_unwritable_journal_stops_the_move_and_not_the_process(lab: FaultLab) -> None:
    journal = lab.home.path_of("/var/lib/openmosix/journal")
    journal.mkdir(mode=0o700, exist_ok=True)
    with Program(lab, "journal", user="om") as program:
        for node in (2, 3):  # out, and then on
            os.rename(journal, f"{journal}-away")
            try:
                journal.write_text("no directory")
                done = program.move(node).result()
            finally:
                journal.unlink()
                os.rename(f"{journal}-away", journal)
            assert done.returncode == 255
            assert "journal" in done.stderr
            guests = lab.cluster.nodes[node].path_of("/run/openmosix/guests")
            lab.home.wait_for(lambda guests=guests: not list(guests.glob("*/")), "the end of the guest shim", 5)
            program.goes_on()
            assert program.move(node).result().returncode == 0
        program.ends()


def test_an_unreachable_guest_is_frozen_and_resumes_when_home_is_back(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    with Program(brief, "held") as program:
        assert program.move().result().returncode == 0
        group = lab.guest_group()
        lab.host.link("down")
        try:
            lab.host.wait_for(lambda: _is_held(group), "the hold")
            program.check()
        finally:
            lab.host.link("up")
        lab.wait_for_map()
        program.goes_on()
        program.ends()


@pytest.mark.slow
def test_a_move_may_take_longer_than_lease_and_grace_time(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    with Program(brief, "on", tree=True) as going_on, Program(brief, "back") as coming_home:
        for program in (going_on, coming_home):
            assert program.move().result().returncode == 0
        with held(lab.host, "guest-dumping") as dumping, held(lab.host, "guest-captured") as captured:
            movers = [going_on.move(1), coming_home.move("home")]
            dumping()
            captured()
            over = time.monotonic() + 1.5 * (LEASE_S + GRACE_S)
            brief.home.wait_for(lambda: time.monotonic() > over, "the end of lease and grace time")
        for mover in movers:
            assert mover.result().returncode == 0, mover.result().stderr
        assert (going_on.node(), coming_home.node()) == (1, 0)
        for program in (going_on, coming_home):
            program.goes_on()
            program.ends()


@pytest.mark.slow
def test_a_guest_out_of_reach_for_too_long_ends_on_both_sides(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    with Program(brief, "cut") as program:
        assert program.move().result().returncode == 0
        lab.host.link("down")
        try:
            program.was_killed()
            guests = lab.host.path_of("/run/openmosix/guests")
            lab.host.wait_for(lambda: not list(guests.glob("*/guest.json")), "the end of the guest")
        finally:
            lab.host.link("up")
        lab.wait_for_map()


def test_a_link_cut_after_the_order_to_run_leaves_it_at_home(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    with Program(brief, "generals", quiet=True) as program:
        with held(brief.home, "home-committed") as reached:
            mover = program.move()
            reached()
            lab.host.link("down")
        try:
            assert mover.result().returncode != 0
            program.goes_on()
        finally:
            lab.host.link("up")
        lab.wait_for_map()
        program.ends()


def _is_held(group: Path) -> bool:
    """Whether freezing was requested.  A process that waits for home's files freezes only when that call returns."""
    new, old = group / "cgroup.freeze", group / "freezer.state"
    return new.read_text().strip() == "1" if new.exists() else old.read_text().strip() != "THAWED"
