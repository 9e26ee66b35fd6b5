"""Memory is copied while the process runs, in all three directions, and arrives exactly."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from omlab.process import PIPE
from tests.e2e.conftest import PROGRAMS, ask, start
from tests.support.fault_lab import held
from tests.support.forked_data import own_mb

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

PYTHON = "/usr/bin/python3"
TOUR = (2, 3, "home")
MB = 1 << 20
STRESS_MOVES = int(os.environ.get("OPENMOSIX_STRESS_MOVES", "6"))


def move(home, process, to):
    done = home.run(["migrate", "--json", str(process.pid), str(to)], user="om", timeout_s=200)
    return json.loads(done.stdout)["data"]


@pytest.fixture(scope="module")
def churn(shared_cluster):
    built = shared_cluster.nodes[1].path_of("/tmp/churn")
    subprocess.run(["gcc", "-O2", "-pthread", "-o", built, PROGRAMS / "churn.c"], check=True)
    return "/tmp/churn"


@pytest.mark.timeout(120 + 20 * STRESS_MOVES)
def test_memory_that_changes_in_every_way_arrives_exactly(home, churn):
    outcomes = Counter()
    with start(home, churn, "72", user="om") as process:
        modes = itertools.cycle("wwwauaaaauaa")
        for to in itertools.islice(itertools.cycle(TOUR), STRESS_MOVES):
            assert ask(process, next(modes)) == "ok"
            report = move(home, process, to)
            outcomes[to, report["in_place"], report["rounds"] > 0] += 1
        assert ask(process, "w") == "ok"
    print(outcomes)
    assert all(outcomes[to, to != 3, True] for to in TOUR), outcomes


@pytest.fixture
def holder(home):
    """Starts memory.py with some orders carried out."""
    with contextlib.ExitStack() as started:

        def begin(*orders):
            process = started.enter_context(start(home, PYTHON, "/tmp/memory.py", user="om"))
            assert [ask(process, order) for order in orders] == ["ok"] * len(orders)
            return process

        yield begin


def where(home, process):
    (row,) = json.loads(home.run(["mps", "--json", "-p", str(process.pid)]).stdout)["data"]
    return row["node"]


def guest_record(node):
    (found,) = node.wait_for(lambda: list(node.path_of("/run/openmosix/guests").glob("*/guest.json")), "a guest")
    return json.loads(found.read_text())


def test_unchanged_memory_is_sent_once_and_zeros_not_at_all(home, holder):
    process = holder("random 40", "zeros 40")
    for to in TOUR:
        report = move(home, process, to)
        assert (report["stop_and_copy"], report["rounds"]) == ("", 1)
        assert 40 * MB < report["bytes"] < 55 * MB
        assert ask(process, "check") == ask(process, "zeros 40") == "ok"


def test_a_process_that_has_started_another_program_returns_with_precopy(home, holder):
    process = holder()
    assert move(home, process, 2)["stop_and_copy"] == "the process is small"
    assert ask(process, "exec") == "ready"
    assert ask(process, "random 24") == ask(process, "heap 24") == "ok"
    report = move(home, process, "home")
    assert (report["in_place"], report["stop_and_copy"]) == (True, "")
    assert 48 * MB < report["bytes"] < 60 * MB
    assert ask(process, "check") == ask(process, "heap 8") == "ok"


def test_a_child_that_was_forked_away_gets_none_of_its_parents_precopied_pages(home):
    child = "os.read(ends[0], 1), os._exit(memory[:] != bytes(len(memory)) or is_wiped())"
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as process:
        ask(process, "import mmap; memory, ends = mmap.mmap(-1, 48 << 20, mmap.MAP_PRIVATE), os.pipe(); 0")
        ask(process, "is_wiped = lambda: ' wf ' in open('/proc/self/smaps').read(); 0")
        move(home, process, 2)
        ask(process, f"os.fork() or ({child}); memory.write(b'x' * len(memory))")
        report = move(home, process, "home")
        assert (report["in_place"], report["stop_and_copy"]) == (True, "")
        assert (
            ask(process, "os.write(ends[1], b'x'); os.wait()[1], memory.find(bytes(1), 0), is_wiped()")
            == "(0, -1, False)"
        )


@pytest.mark.slow
def test_precopied_pages_are_sent_again_if_the_deputy_must_execute_another_file(home):
    with start(home, "sh", "-c", f"echo ready; read go; exec {PYTHON} /tmp/memory.py", user="om") as process:
        move(home, process, 2)
        assert ask(process, "go") == "ready"
        assert ask(process, "random 24") == ask(process, "heap 24") == "ok"
        report = move(home, process, "home")
        assert (report["in_place"], report["stop_and_copy"]) == (True, "")
        assert ask(process, "check") == ask(process, "heap 8") == "ok"


@pytest.mark.slow
def test_pages_that_a_tree_shares_travel_once_between_hosts_and_are_copied_at_home(home, holder):
    process = holder("random 48", "fork", "fork")
    for to in (2, 3):
        assert 48 * MB < move(home, process, to)["bytes"] < 70 * MB
        assert ask(process, "check") == "ok"
        assert int(ask(process, "proportional")) < 48 / 3 + 10
    assert 3 * 48 * MB < move(home, process, "home")["bytes"] < 3 * 70 * MB
    assert ask(process, "check") == "ok"


@pytest.mark.slow
@pytest.mark.parametrize("step", ["home-round", "home-precopied"])
def test_memory_that_is_rewritten_during_the_rounds_is_sent_again_once(home, holder, step):
    process = holder("random 48")
    for to in TOUR if step == "home-precopied" else TOUR[:1]:
        with ThreadPoolExecutor(1) as thread:
            with held(home, step) as reached:
                moving = thread.submit(move, home, process, to)
                reached()
                assert ask(process, "rewrite") == ask(process, "discard") == "ok"
            report = moving.result()
        assert report["bytes"] < 2.5 * 54 * MB
        assert ask(process, "check") == ask(process, "rewrite") == "ok"
    if step == "home-round":
        assert report["stop_and_copy"] == "it writes its memory faster than the link carries it"


@pytest.mark.slow
def test_the_kernel_finds_all_pages_as_soon_as_the_process_runs(home):
    """It does not wait for a missing page in a priority-inheritance futex, a robust list or a core dump."""
    built = home.path_of("/tmp/resident")
    subprocess.run(["gcc", "-O1", "-pthread", "-o", built, PROGRAMS / "resident.c"], check=True)
    with start(home, "/tmp/resident", user="om") as process:
        assert [move(home, process, to)["stop_and_copy"] for to in (2, 3)] == ["", ""]
        assert ask(process, "") == "no page was missing, the waiter has the mutex"


def test_forked_data_is_sent_once_and_stays_shared_at_home(home):
    def migrate(pid, to):
        return json.loads(home.run(["migrate", "--json", pid, str(to)], user="om").stdout)["data"]

    with start(home, PYTHON, "/tmp/forked_data.py", user="om") as parent:
        pids = [ask(parent, f"{worker} os.getpid()") for worker in range(3)]
        assert ask(parent, "1 data.move(50 * MB, 0, 9)") == "None"
        digests, before_mb = [ask(parent, f"{worker} digest()") for worker in range(3)], own_mb(home, parent.pid, *pids)
        with ThreadPoolExecutor(3) as threads:
            sent = sorted(report["bytes"] for report in threads.map(migrate, pids, [2, 2, 2]))
        assert sent[1] < 12 * MB < 80 * MB < sent[2]
        assert [ask(parent, f"{worker} digest()") for worker in range(3)] == digests
        digests = [ask(parent, f"{worker} change({worker}) or digest()") for worker in range(3)]
        assert migrate(pids[0], "home")["rounds"]
        assert ask(parent, "1 os.getpriority(os.PRIO_USER, 0)") == "0"  # a recall, which has no rounds
        assert migrate(pids[2], 3)["target"] == 3
        assert migrate(pids[2], "home")["in_place"]
        assert [ask(parent, f"{worker} digest()") for worker in range(3)] == digests
        assert own_mb(home, parent.pid, *pids) < 1.5 * before_mb


@pytest.mark.slow
@pytest.mark.skipif(not os.path.exists("/sys/kernel/mm/ksm/run"), reason="needs a kernel with KSM")
def test_forked_data_may_be_merged_only_on_a_host_that_allows_it_and_runs_ksm(cluster):
    """Node 2 has `merge_pages`.  Only the nodes' view of the switch is changed, and not the machine's kernel."""
    home, switch = cluster.nodes[1], "/sys/kernel/mm/ksm/run"

    def marks_after_move(to):
        home.run(["migrate", pid, str(to)], user="om")
        node = cluster.nodes[1 if to == "home" else to]
        assert ask(parent, "0 digest()") == digest
        return node.run(["sh", "-c", "grep -h '^VmFlags:.* mg' /proc/[0-9]*/smaps"], check=False).stdout.count("\n")

    with contextlib.ExitStack() as stack:
        for node in cluster.nodes[2], cluster.nodes[3]:
            node.run(["sh", "-c", f"echo 1 >/tmp/ksm; mount --bind /tmp/ksm {switch}"])
            stack.callback(node.run, ["umount", "--lazy", switch])
        parent = stack.enter_context(start(home, PYTHON, "/tmp/forked_data.py", user="om"))
        pid, digest = ask(parent, "0 os.getpid()"), ask(parent, "0 digest()")
        assert [bool(marks_after_move(to)) for to in (2, 3, 2, "home")] == [True, False, True, False]


def test_a_child_that_was_forked_away_gets_none_of_the_pages_that_the_deputy_has_kept(home):
    with start(home, PYTHON, "/tmp/forked_data.py", user="om") as parent:
        home.run(["migrate", ask(parent, "0 os.getpid()"), "2"])
        digest = ask(parent, "0 change(0) or workers.append(fork()) or ask(0, 'digest()')")
        assert ask(parent, "0 digest()") == digest
        assert ask(parent, "0 ask(0, 'data.madvise(mmap.MADV_DONTNEED) or digest()')") != digest
        cleared = ask(parent, "0 ask(0, 'digest()')")
        assert ask(parent, "0 os.getpriority(os.PRIO_USER, 0)") == "0"
        assert (ask(parent, "0 digest()"), ask(parent, "0 ask(0, 'digest()')")) == (digest, cleared)
        assert ask(parent, "0 'Seccomp:\\t0' in open('/proc/self/status').read()") == "True"


def refusal(home, process, to):
    done = home.run(["migrate", str(process.pid), str(to)], user="om", check=False)
    assert done.returncode == 255
    return done.stderr


@pytest.mark.slow
def test_pages_that_only_siblings_share_keep_a_tree_where_it_is(home, holder):
    at_home, away = holder("random 48", "fork", "fork", "fork", "rewrite"), holder()
    assert "shares memory since a fork" in refusal(home, at_home, 2)
    move(home, away, 2)
    assert {ask(away, order) for order in ("random 48", "fork", "fork", "fork", "rewrite")} == {"ok"}
    assert "shares memory since a fork" in refusal(home, away, 3)
    move(home, away, "home")
    assert ask(at_home, "check") == ask(away, "check") == "ok"


def test_a_move_checks_the_flags_of_the_frozen_process(home, holder):
    process = holder("random 40")
    with ThreadPoolExecutor(1) as thread:
        with held(home, "home-accepted") as reached:
            refused = thread.submit(refusal, home, process, 2)
            reached()
            assert ask(process, "lock-on-fault") == "ok"
        assert "locked on fault" in refused.result()
    assert ask(process, "check") == "ok"


@contextlib.contextmanager
def without_tracking(home):
    switches = [home.path_of(f"/run/openmosix/features-off/{name}") for name in ("write-tracking", "soft-dirty")]
    switches[0].parent.mkdir()
    try:
        for switch in switches:
            switch.touch()
        yield
    finally:
        for switch in switches:
            switch.unlink()
        switches[0].parent.rmdir()


@pytest.mark.slow
@pytest.mark.skipif(not kernel_features.has(Feature.PAGEMAP_SCAN), reason="needs Linux 6.7 or later")
@pytest.mark.parametrize("arguments", [[], ["child"]], ids=["process", "tree"])
def test_a_stack_pointer_at_the_start_of_a_page_costs_home_no_copy(home, arguments):
    """CRIU then takes every page that it scans for a part of the stack, and writes it into the images."""
    built = home.path_of("/tmp/aligned_stack")
    subprocess.run(["gcc", "-O2", "-o", built, PROGRAMS / "aligned_stack.c"], check=True)
    with start(home, "/tmp/aligned_stack", *arguments, user="om") as process:
        with without_tracking(home):
            assert move(home, process, 2)["rounds"] == 0
        shim = home.run(["pgrep", "-xf", f"om-home for PID {process.pid}"]).stdout.strip()
        peak_kb = int(home.run(["awk", "/^VmHWM/ { print $2 }", f"/proc/{shim}/status"]).stdout)
        assert peak_kb << 10 < 128 * MB
        assert ask(process, "") == "ok"


def test_without_tracking_the_move_is_stop_and_copy(home, holder):
    process = holder("random 40")
    with without_tracking(home):
        said = home.run(["migrate", "--stats", str(process.pid), "2"]).stdout
    assert said.splitlines()[1:] == ["stop-and-copy: its writes cannot be tracked"]
    assert ask(process, "check") == "ok"


def test_ctrl_c_before_the_commit_calls_the_move_off(home, holder):
    process = holder("random 40")

    def interrupt(to, step):
        argv = ["env", "--default-signal", "migrate", str(process.pid), str(to)]
        with held(home, step) as reached, home.popen(argv, user="om", stderr=PIPE) as command:
            reached()
            command.send_signal(signal.SIGINT)
            said = command.communicate(timeout_s=60)[1].decode()
        assert command.returncode == 130
        assert ask(process, "check") == "ok"
        return said

    assert interrupt(2, "home-round") == f"migrate: Interrupted. Process {process.pid} runs at home.\n"
    move(home, process, 2)
    for to in (3, "home"):
        assert interrupt(to, "home-round") == f"migrate: Interrupted. Process {process.pid} runs on node 2.\n"
    assert own_mb(home, process.pid) < 4
    assert move(home, process, "home")["in_place"]
    assert ask(process, "check") == "ok"


@pytest.mark.slow
@pytest.mark.parametrize("origin", [1, 2])
def test_a_refused_connection_for_the_memory_ends_the_move_at_once(cluster, home, holder, origin):
    process, sender = holder("random 1"), cluster.nodes[origin]
    refuse = f"ip daddr {cluster.nodes[3].address} tcp flags syn reject with tcp reset"
    if sender is not home:
        move(home, process, origin)
    with ThreadPoolExecutor(1) as thread, contextlib.ExitStack() as undo:
        with held(sender, "home-pages" if sender is home else "guest-dumping") as reached:
            moving = thread.submit(home.run, ["migrate", str(process.pid), "3"], check=False)
            reached()
            sender.run(["nft", f"table ip closed {{ chain out {{ type filter hook output priority 0; {refuse}; }}; }}"])
            undo.callback(sender.run, ["nft", "delete table ip closed"])
        assert "the connection for its memory failed (Connection refused)" in moving.result().stderr
    assert (ask(process, "check"), where(home, process)) == ("ok", 0 if sender is home else origin)
    move(home, process, 3)
    assert ask(process, "check") == "ok"


def test_a_terminal_shows_the_round_and_the_bytes_left(screen, holder):
    process = holder("random 40")
    screen.type(f"migrate {process.pid} 2; echo status=$?\n")
    screen.expect("pre-copy round 1: ")
    screen.expect(" MB left")
    screen.expect("status=0")


@pytest.mark.slow
def test_the_loss_of_the_next_host_in_a_round_leaves_it_on_its_host(cluster, home, holder):
    process, target = holder("random 40"), cluster.nodes[3]
    move(home, process, 2)
    target.wait_for(lambda: not list(target.path_of("/run/openmosix/guests").glob("*/guest.json")), "no guest")
    with ThreadPoolExecutor(1) as thread:
        with held(home, "home-round") as reached:
            moving = thread.submit(home.run, ["migrate", str(process.pid), "3"], check=False)
            reached()
            target.run(["sh", "-c", f"kill -9 {guest_record(target)['shim_pid']}"])
        assert moving.result().returncode == 255
    assert (ask(process, "check"), where(home, process)) == ("ok", 2)
    assert move(home, process, 3)["rounds"]
    assert ask(process, "check") == "ok"
