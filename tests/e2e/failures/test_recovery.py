"""A moved job outlives the loss of its host, or is reported killed.

Node 1 takes points often, node 3 keeps its first point, and node 2 is the host.  `make faults`, `make conformance` and
`make soak` try much more.
"""

import contextlib
import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.process import PIPE, TERMINAL, NodeProcess
from tests.e2e.conftest import PROGRAMS, read_line, start
from tests.e2e.conftest import ask as ask_process
from tests.support.capabilities import require
from tests.support.close_watch import CloseWatch
from tests.support.clusters import ask
from tests.support.disks import RECOVERABLE, cover_tmp, shared_out
from tests.support.fault_lab import LEASE_S, PYTHON, FaultLab, Mover, held
from tests.support.forked_data import own_mb
from tests.support.recovery_lab import (
    FREQUENT,
    Chain,
    crash,
    crash_guests,
    guest_shims,
    losses,
    outlook,
    recovery_lab,
    reported_losses,
)
from tests.support.tiers import slow
from tests.support.wide_python import AS_IF_WIDE

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
RARE = "point_share = 0.001\nhold_output_s = 600\nrecover_after_s = 600\n"


@pytest.fixture(scope="module", params=shared_out("btrfs", RECOVERABLE))
def whole_lab(run_label: str, request: pytest.FixtureRequest) -> Iterator[FaultLab]:
    with recovery_lab(f"{run_label}-recovery", FREQUENT, "", RARE) as lab:
        for home in (1, 3):
            cover_tmp(lab.cluster.nodes[home], request.param)
        yield lab


@pytest.fixture
def lab(whole_lab: FaultLab) -> Iterator[FaultLab]:
    yield whole_lab
    whole_lab.wait_clean()


@pytest.fixture
def rare(lab: FaultLab) -> FaultLab:
    return lab.at_home_on(3)


def test_a_job_is_recovered_from_its_first_point(rare: FaultLab) -> None:
    recovered, lost = losses(rare.home)
    with Chain(rare.home, "first") as chain:
        chain.move()
        chain.say("logged")
        chain.goes_on()
        said = rare.home.run(["mosctl", "explain", str(chain.pid)]).stdout
        assert "It would repeat" in said, said
        crash_guests(rare.host)
        chain.until_home()
        chain.ends()
    assert losses(rare.home) == (recovered + 1, lost)


@pytest.mark.parametrize("is_silent_first", [False, True], ids=["at once", "after a silence"])
def test_a_job_is_recovered_if_its_host_crashes_before_confirming_the_move(
    rare: FaultLab, is_silent_first: bool
) -> None:
    recovered, lost = losses(rare.home)
    with Chain(rare.home, "unconfirmed", "silent", "deaf") as chain:
        with held(rare.host, "guest-running") as reached:
            mover = Mover(rare.home, chain.process, 2)
            shim = reached()
            chain.goes_on()
            if is_silent_first:
                mover.join()
            crash(rare.host, [shim])
        assert mover.result().returncode == 0
        chain.until_home()
        chain.say("heard")
        chain.ends()
    assert losses(rare.home) == (recovered + 1, lost)


@pytest.mark.slow
def test_a_late_confirmation_of_the_move_does_not_keep_a_job_from_getting_points(lab: FaultLab) -> None:
    with Chain(lab.home, "late") as chain:
        with held(lab.host, "guest-running"):
            chain.move()
        lab.home.wait_for(lambda: 0 < (outlook(lab.home, chain.pid).get("repeat_s") or 0) < 1, "a new point")
        crash_guests(lab.host)
        chain.until_home()
        chain.ends()


@pytest.mark.slow
def test_a_job_that_has_printed_keeps_its_point_while_it_waits_for_a_file(rare: FaultLab) -> None:
    with Chain(rare.home, "stalled") as chain:
        chain.move()
        chain.goes_on()
        server = str(rare.file_server(rare.home_shim(chain.pid)))
        rare.home.run(["sh", "-c", 'kill -STOP "$0"; sleep 0.5; kill -CONT "$0"', server])
        chain.goes_on()
        assert outlook(rare.home, chain.pid)["why_lost"] == ""
        chain.ends()


@pytest.mark.slow
def test_a_job_that_has_printed_keeps_its_point_while_its_lease_has_lapsed(rare: FaultLab) -> None:
    with Chain(rare.home, "lapsed") as chain:
        chain.move()
        chain.goes_on()
        shim = str(rare.home_shim(chain.pid))
        rare.home.run(["sh", "-c", f'kill -STOP "$0"; sleep {LEASE_S + 0.5}; kill -CONT "$0"', shim])
        chain.goes_on()
        assert outlook(rare.home, chain.pid)["why_lost"] == ""
        chain.ends()


@pytest.mark.parametrize("home", [3, 1], ids=["first point", "point from the host"])
def test_no_file_at_home_shows_the_memory_of_a_job(lab: FaultLab, home: int) -> None:
    lab, secret = lab.at_home_on(home), "correct-horse-battery-staple"
    with Chain(lab.home, "secret", prefix=("env", f"PASSWORD={secret}")) as chain:
        chain.move()
        if home == 1:
            with held(lab.home, "home-point-stored") as reached:
                stored = _open_state_files(lab, reached())
        else:
            chain.until_recoverable()
            stored = _open_state_files(lab, lab.home_shim(chain.pid))
        assert len(stored) > 1 << 20
        assert secret.encode() not in stored
        chain.ends()


def _open_state_files(lab: FaultLab, shim: int) -> bytes:
    """The contents of all files that the shim has open in the state directory."""
    stored = b""
    for fd in lab.home.path_of(f"/proc/{shim}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            if "/var/lib/openmosix/" in os.readlink(fd) and fd.is_file():
                stored += fd.read_bytes()
    return stored


def test_a_handled_signal_that_arrives_during_a_recovery_is_delivered(rare: FaultLab) -> None:
    with Chain(rare.home, "late") as chain:
        chain.move()
        chain.goes_on()
        with held(rare.home, "home-recovering") as reached:
            crash_guests(rare.host)
            reached()
            chain.say("late")
        chain.until_home()
        chain.ends()


@pytest.mark.slow
def test_the_shim_of_the_last_return_does_not_count_as_a_reader_of_the_input(rare: FaultLab) -> None:
    with Chain(rare.home, "again") as chain:
        chain.move()
        with held(rare.home, "home-unlocked") as reached:
            chain.move("home")
            reached()
            chain.move()
        chain.say("polled")
        chain.ends()


def test_a_tree_is_recovered_from_its_first_point_with_its_scheduling_policy(rare: FaultLab) -> None:
    with Chain(rare.home, "parent", "silent", prefix=("chrt", "--batch", "0", "sh", "-c", '"$@"; exit', "sh")) as chain:
        chain.move()
        chain.goes_on()
        crash_guests(rare.host)
        chain.until_home()
        assert os.sched_getscheduler(chain.process.host_pid) == os.SCHED_BATCH
        chain.ends()


@pytest.mark.parametrize("kind", ["tree", slow("large")])
def test_a_job_is_recovered_from_a_later_point(lab: FaultLab, kind: str) -> None:
    with Chain(lab.home, kind, kind, "silent") as chain:
        chain.move()
        for word in ("one", "two", "three"):
            with held(lab.home, "home-point-stored") as reached:
                reached()
                chain.say(word)
            chain.goes_on()
        with held(lab.home, "home-point-captured") as reached:
            reached()
            crash_guests(lab.host)
        chain.until_home()
        chain.ends()


def test_a_host_that_was_only_cut_off_never_runs_the_job_again(lab: FaultLab) -> None:
    with Chain(lab.home, "cut", "silent") as chain:
        chain.move()
        chain.until_recoverable()
        lab.home.kill_daemon()
        lab.host.link("down")
        try:
            lab.home.wait_for(lambda: not lab.home.path_of(f"/run/openmosix/away/{chain.pid}").exists(), "its recovery")
        finally:
            lab.host.link("up")
            lab.home.start_daemon()
        lab.host.wait_for(lambda: not lab.traces(lab.host), "the end of the old body")
        chain.ends()
    lab.wait_for_map()


def test_a_file_server_without_a_host_does_not_outlive_its_shim(rare: FaultLab) -> None:
    with Chain(rare.home, "orphan") as chain:
        chain.move()
        with held(rare.home, "home-recovering") as reached:
            crash_guests(rare.host)
            rare.kill(rare.home, reached())
        chain.was_killed()


@pytest.mark.slow
def test_mosctl_recover_does_not_wait_for_a_silent_host(rare: FaultLab) -> None:
    with Chain(rare.home, "asked") as chain:
        recover = ["mosctl", "recover", str(chain.pid)]
        assert "nothing to recover" in rare.home.run(recover, user="om", check=False).stderr
        chain.move()
        assert "repeats nothing" in rare.home.run(recover, user="om").stdout
        chain.move()
        rare.host.link("down")
        try:
            assert "goes on at home, and repeats" in rare.home.run(recover, user="om").stdout
        finally:
            rare.host.link("up")
        chain.ends()
    rare.wait_for_map()


@pytest.mark.slow
def test_a_recovery_closes_no_file_that_the_job_is_writing(lab: FaultLab) -> None:
    folder = lab.home.run(["mktemp", "-d"]).stdout.strip()
    script = f"cd {folder}; exec 3>early; echo ready; read go; exec 4>late; echo open; read go; echo end >&4"
    with CloseWatch(lab.home.path_of(folder)) as watch, start(lab.home, "sh", "-c", script) as job:
        ask(lab.home, "migrate", pid=job.pid, to=2)
        assert ask_process(job, "") == "open"
        lab.home.wait_for(lambda: not outlook(lab.home, job.pid)["why_lost"], "a point")
        lab.host.link("down")
        try:
            assert "goes on at home" in lab.home.run(["mosctl", "recover", str(job.pid)]).stdout
        finally:
            lab.host.link("up")
        assert watch.closed() == []
        assert ask_process(job, "") == ""
        assert sorted(watch.closed(2)) == ["early", "late"]
    lab.wait_for_map()


@pytest.mark.slow
def test_mosctl_recover_on_the_terminal_of_the_job_reports_once(rare: FaultLab) -> None:
    script = 'sleep 600 </dev/null >/dev/null 2>&1 & echo $!; read go; mosctl recover $!; kill $!; echo "the end"'
    streams = {"stdin": TERMINAL, "stdout": TERMINAL, "stderr": TERMINAL}
    with (
        rare.home.popen(["sh", "-c", script], user="om", **streams) as shell,
        open(shell.terminal, "r+b", buffering=0, closefd=False) as terminal,
    ):
        pid = int(terminal.readline())
        rare.home.wait_for(lambda: rare.home.path_of(f"/proc/{pid}/comm").read_text() == "sleep\n", "the exec")
        ask(rare.home, "migrate", pid=pid, to=2)
        with silent_host(rare):
            terminal.write(b"\n")
            said = b"".join(iter(terminal.readline, b"the end\r\n"))
    assert said.count(b"goes on at home") == 1, said


def test_a_job_that_has_opted_out_is_killed(rare: FaultLab) -> None:
    recovered, lost = losses(rare.home)
    with Chain(rare.home, "opted", prefix=("mosrun", "--no-recovery")) as chain:
        chain.move()
        (row,) = json.loads(rare.home.run(["mps", "--json", "-p", str(chain.pid)]).stdout)["data"]
        assert (row["repeat_s"], row["why_lost"]) == (None, "recovery is switched off for it")
        crash_guests(rare.host)
        chain.was_killed()
    assert losses(rare.home) == (recovered, lost + 1)


def test_a_job_with_a_semaphore_is_not_captured_for_a_point(lab: FaultLab) -> None:
    home, script = lab.home, "import multiprocessing; lock = multiprocessing.Lock(); print(flush=True); input()"
    with home.popen([PYTHON, "-c", script], user="om", stdin=PIPE, stdout=PIPE) as process:
        process.stdout.read(1)
        with held(home, "home-point-captured"):  # a capture would never get as far as the reason
            ask(home, "migrate", pid=process.pid, to=2)
            home.wait_for(lambda: "shared mapping of /dev/shm/" in outlook(home, process.pid)["why_lost"], "the reason")
        process.communicate(b"\n")
        assert process.returncode == 0


def test_an_effect_that_is_not_known_voids_the_point_and_the_user_is_told(rare: FaultLab) -> None:
    script = "import os, signal; print('ready'); signal.sigwait({10}); os.kill(os.getppid(), 0); signal.pause()"
    blocked = f"import signal; signal.pthread_sigmask(0, {{10}}); {script}"
    with rare.home.popen([PYTHON, "-c", blocked], stdin=TERMINAL, stdout=TERMINAL, stderr=TERMINAL) as process:
        _read_until(process.terminal, b"ready")
        ask(rare.home, "migrate", pid=process.pid, to=2)
        assert outlook(rare.home, process.pid)["repeat_s"] is not None
        process.send_signal(signal.SIGUSR1)
        rare.home.wait_for(lambda: outlook(rare.home, process.pid)["why_lost_code"] == "void-effect", "the effect")
        crash_guests(rare.host)
        _read_until(process.terminal, b"was lost with node 2, and is killed: it has done something that cannot be")
        assert process.wait() == -signal.SIGKILL


def test_a_job_is_not_recovered_with_a_file_that_has_been_replaced(lab: FaultLab) -> None:
    home = lab.home
    home.path_of("/tmp/kept").write_text("old")
    script = "print(flush=True); input(); kept = open('/tmp/kept'); print(flush=True); input()"
    with home.popen([PYTHON, "-c", script], stdin=PIPE, stdout=PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdout.read(1)
        ask(home, "migrate", pid=process.pid, to=2)
        process.stdin.write(b"\n")
        process.stdout.read(1)
        with held(home, "home-point-stored") as reached:
            reached()
        with held(home, "home-point-captured") as reached:
            reached()
            home.run(["sh", "-c", "echo new >/tmp/new; mv /tmp/new /tmp/kept"])
            crash_guests(lab.host)
        assert process.wait() == -signal.SIGKILL
    assert "it opened /tmp/kept (deleted)" in home.log()


PACK = """
import os, sys, time
print(flush=True); input()
open('out/result', 'w').write(open('in/text').read()); os.unlink('in/text')
while not os.path.exists('go'): time.sleep(0.05)
"""


@contextlib.contextmanager
def packing(lab: FaultLab, name: str) -> Iterator[tuple[NodeProcess, Path]]:
    """A job that is away, and has replaced the only copy of a text by its result."""
    home, where = lab.home, f"/tmp/{name}"
    home.run(["sh", "-ec", f"mkdir -p {where}/in {where}/out; echo only > {where}/in/text"], user="om")
    with home.popen([PYTHON, "-c", PACK], user="om", directory=where, stdin=PIPE, stdout=PIPE) as process:
        process.stdout.read(1)
        ask(home, "migrate", pid=process.pid, to=2)
        process.stdin.write(b"\n")
        home.wait_for(lambda: not home.path_of(f"{where}/in/text").exists(), "its work")
        yield process, home.path_of(where)


@contextlib.contextmanager
def silent_host(lab: FaultLab) -> Iterator[None]:
    lab.host.link("down")
    try:
        yield
    finally:
        lab.host.link("up")
    lab.wait_for_map()


@pytest.mark.slow
def test_a_job_whose_output_its_shell_continues_is_recovered(rare: FaultLab) -> None:
    """The body dies with its shim, and the FUSE proxy may still pass on the close of that file."""
    script = 'echo head; sh -c "$0" <&3 3<&- & exec 3<&-; echo $! >&2; wait $!; echo tail $?'
    job = "echo $$ >&2; read line; echo job; read line"
    command = ["sh", "-c", f"exec 2>&1 3<&0 <&- > /tmp/continued; {script}", job]
    out = rare.home.path_of("/tmp/continued")
    for _ in range(4):
        with rare.home.popen(command, user="om", stdin=PIPE, stdout=PIPE) as shell:
            (pid,) = {read_line(shell), read_line(shell)}  # the job runs, and its shell no longer shares the input
            ask(rare.home, "migrate", pid=int(pid), to=2)
            shell.stdin.write(b"\n")
            rare.home.wait_for(lambda: out.stat().st_size > len("head\n"), "its line")
            crash_guests(rare.host)
            shell.communicate(b"\n")
        assert out.read_text() == "head\njob\ntail 0\n"


def test_the_user_finds_what_a_recovery_has_taken_away(rare: FaultLab) -> None:
    with packing(rare, "kept-files") as (process, directory):
        with silent_host(rare):
            said = rare.home.run(["mosctl", "recover", str(process.pid)], user="om").stdout
        (place,) = re.findall(r"is kept in (\S+) for 7 days", said)
        assert rare.home.run(["cat", f"{place}/tmp/kept-files/out/result"], user="om").stdout == "only\n"
        (directory / "go").touch()
        assert process.wait() == 0
        assert (directory / "out/result").read_text() == "only\n"


WRITES_A_PROGRAM = """
import os, time
file = open('program', 'wb', opener=lambda path, flags: os.open(path, flags, 0o755))
print(flush=True); input()
file.write(open('/bin/true', 'rb').read()); file.close(); os.mkdir('closed', 0o700)
while not os.path.exists('go'): time.sleep(0.05)
"""


@contextlib.contextmanager
def having_written_a_program(lab: FaultLab) -> Iterator[tuple[NodeProcess, str]]:
    """A job that is away, and has closed a file that it had open for writing when it left."""
    home, where = lab.home, lab.home.run(["mktemp", "-d"], user="om").stdout.strip()
    with home.popen([PYTHON, "-c", WRITES_A_PROGRAM], user="om", directory=where, stdin=PIPE, stdout=PIPE) as process:
        process.stdout.read(1)
        ask(home, "migrate", pid=process.pid, to=2)
        process.stdin.write(b"\n")
        home.wait_for(home.path_of(f"{where}/closed").exists, "its work")
        yield process, where


def test_a_file_that_a_job_has_closed_can_be_executed_while_it_is_away(rare: FaultLab) -> None:
    with having_written_a_program(rare) as (process, where):
        rare.home.run([f"{where}/program"], user="om")
        ask(rare.home, "migrate", pid=process.pid, to="home")
        rare.home.path_of(f"{where}/go").touch()
        assert process.wait() == 0


@pytest.mark.slow
def test_a_job_is_recovered_into_the_program_of_its_point(rare: FaultLab) -> None:
    program = """import os, threading, time
threading.Thread(target=threading.Event().wait, daemon=True).start()
print("ready", flush=True)
while not os.path.exists(f"/tmp/exec-{os.getpid()}"):
    time.sleep(0.05)
os.execv("/bin/bash", ["bash", "-c", "until test -e /tmp/end-$$; do :; done; exit 7"])
"""
    with rare.home.popen([PYTHON, "-c", program], user="om", stdout=PIPE) as process:
        assert read_line(process) == "ready"
        ask(rare.home, "migrate", pid=process.pid, to=2)
        exe, start = (rare.home.path_of(path) for path in (f"/proc/{process.pid}/exe", f"/tmp/exec-{process.pid}"))
        start.touch()
        rare.home.wait_for(lambda: exe.readlink().name == "bash", "the later program")
        start.unlink()
        with silent_host(rare):
            rare.home.run(["mosctl", "recover", str(process.pid)], user="om")
        assert exe.readlink().name.startswith("python")
        rare.home.path_of(f"/tmp/end-{process.pid}").touch()
        start.touch()
        assert process.wait() == 7


@pytest.mark.slow
def test_a_job_is_recovered_after_its_deputy_has_closed_a_file(rare: FaultLab) -> None:
    with having_written_a_program(rare) as (process, where):
        assert "/program" not in rare.home.run(["ls", "-l", f"/proc/{process.pid}/fd"]).stdout
        with silent_host(rare):
            rare.home.run(["mosctl", "recover", str(process.pid)], user="om")
        rare.home.path_of(f"{where}/go").touch()
        assert process.wait() == 0
        rare.home.run(["cmp", "/bin/true", f"{where}/program"])


def test_a_job_is_recovered_if_its_body_dies_and_closes_its_file_during_a_return(rare: FaultLab) -> None:
    with Chain(rare.home, "returning", "silent") as chain:
        chain.move()
        chain.goes_on()
        shims = guest_shims(rare.host)
        with held(rare.home, "home-captured") as reached:
            mover = Mover(rare.home, chain.process, "home")
            served = rare.home.path_of(f"/proc/{rare.file_server(reached())}/fdinfo")
            count = len(os.listdir(served))
            crash(rare.host, shims, signal.SIGSTOP)
            crash(rare.host, [rare.body()])
            rare.home.wait_for(lambda: len(os.listdir(served)) < count, "the close")
            crash(rare.host, shims)
        mover.join()
        chain.until_home()
        chain.ends()


def test_a_job_whose_directory_is_gone_keeps_its_results(rare: FaultLab) -> None:
    with packing(rare, "emptied") as (process, directory):
        (directory / "in").rmdir()
        crash_guests(rare.host)
        assert process.wait() == -signal.SIGKILL
        assert (directory / "out/result").read_text() == "only\n"
    assert "has been changed, moved or removed" in reported_losses(rare.home)[process.pid]


@pytest.mark.parametrize(("signo", "is_late"), [(signal.SIGTERM, True), slow(signal.SIGINT, False)])
def test_a_signal_ends_a_job_on_a_lost_host_and_its_files_stay(rare: FaultLab, signo: int, is_late: bool) -> None:
    """Python handles SIGINT.  A late signal arrives when the recovery has begun."""
    with packing(rare, f"signalled-{signo}") as (process, directory), silent_host(rare):
        if not is_late:
            process.send_signal(signo)
        with held(rare.home, "home-recovering") as reached:
            recovery = rare.home.popen(["mosctl", "recover", str(process.pid)], stderr=PIPE)
            reached()
            if is_late:
                process.send_signal(signo)
        with recovery:
            assert b"cannot be recovered" in recovery.communicate()[1]
        if is_late:
            rare.home.run(["mosctl", "recover", str(process.pid)], check=False)
        assert process.wait() == -signo
        assert (directory / "out/result").read_text() == "only\n"


@pytest.mark.slow
def test_the_user_of_a_waiting_job_is_told_on_the_controlling_terminal(lab: FaultLab) -> None:
    script = "import socket, time; kept = socket.socketpair(); open('/tmp/waits', 'w'); time.sleep(600)"
    shell = ["sh", "-c", '"$@" < /dev/null > /dev/null 2>&1 & echo "job $!."; wait $!', "sh", PYTHON, "-c", script]
    with lab.home.popen(shell, user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=TERMINAL) as process:
        pid = int(re.findall(rb"\d+", _read_until(process.terminal, b"."))[0])
        lab.home.wait_for(lab.home.path_of("/tmp/waits").exists, "its start")
        ask(lab.home, "migrate", pid=pid, to=2)
        with silent_host(lab):
            notice = _read_until(process.terminal, b"kill -9 %d" % pid)
            assert re.search(rb"cannot be recovered: .*socket.* if the node returns within 23 h 59 min", notice)
            lab.home.run(["kill", "-9", str(pid)], user="om")
            assert process.wait() == 128 + signal.SIGKILL


@pytest.mark.parametrize(
    ("kind", "is_wide"),
    [("pool", True), slow("pool", False), slow("executor", False), slow("joblib", False), slow("joblib", True)],
)
def test_the_workers_of_a_pool_are_recovered_in_a_task_and_between_tasks(
    lab: FaultLab, kind: str, is_wide: bool
) -> None:
    with _pool_with_workers_away(lab, kind, *AS_IF_WIDE * is_wide) as (pool, workers):
        lab.home.wait_for(lambda: not any(outlook(lab.home, pid)["why_lost"] for pid in workers), "their points")
        with silent_host(lab):
            os.write(pool.terminal, b"more tasks\n")
            assert b"[0, 1, 4, 9, 16, 25]" in _read_until(pool.terminal, b"done")
        assert pool.wait() == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pool", "multiprocess", "executor", "joblib"])
def test_the_workers_of_a_pool_repeat_their_short_tasks(lab: FaultLab, kind: str) -> None:
    with _pool_with_workers_away(lab, kind, *AS_IF_WIDE, results="equal") as (pool, workers):
        _until_tasks_are_logged(lab, workers)
        crash_guests(lab.host)
        os.write(pool.terminal, b"enough\n")
        assert b"True done" in _read_until(pool.terminal, b"done")
        assert pool.wait() == 0


@pytest.mark.slow
def test_a_worker_stops_if_a_repeated_task_gives_another_result(lab: FaultLab) -> None:
    with _pool_with_workers_away(lab, "pool", *AS_IF_WIDE, results="random") as (pool, workers):
        _until_tasks_are_logged(lab, workers)
        crash_guests(lab.host)
        assert b"whole pool is stuck" in _read_until(pool.terminal, b"kill -9 -%d" % pool.pid)
        os.write(pool.terminal, b"enough\n")

        def has_gone_on() -> bool:
            lab.home.run(["pkill", "-CONT", "--runstates=T", f"--parent={pool.pid}"], user="om", check=False)
            return pool.poll() is not None

        lab.home.wait_for(has_gone_on, "the end of the pool")
        assert b"True done" in _read_until(pool.terminal, b"done")


@pytest.mark.slow
def test_a_worker_says_so_if_it_ends_before_it_has_repeated_its_tasks(lab: FaultLab) -> None:
    with _pool_with_workers_away(lab, "pool", *AS_IF_WIDE, results="equal") as (pool, workers):
        _until_tasks_are_logged(lab, workers)
        with held(lab.home, "home-restoring") as reached:
            crash_guests(lab.host)
            reached()
            for pid in workers:
                lab.home.path_of(f"/tmp/stop-{pid}").touch()
        assert b"has ended before it had repeated its tasks" in _read_until(pool.terminal, b"check the results")
        os.killpg(pool.host_pid, signal.SIGKILL)


CONSUMER = """
import multiprocessing, os, sys, time

def consume():
    with open("/tmp/consumed", "w", buffering=1) as out:
        while not os.path.exists("/tmp/consumer-stop"):
            print(items.get(), file=out)

items = multiprocessing.Queue(1)
worker = multiprocessing.get_context("fork").Process(target=consume)
worker.start()
print(worker.pid, flush=True)
for line in sys.stdin:
    items.put(line.strip())
    while items.qsize():
        time.sleep(0.01)
    print("taken", flush=True)
worker.kill()
"""


def test_a_recovery_takes_back_no_item_of_a_programs_own_consumer(lab: FaultLab) -> None:
    """Such a loop may end on a stop file, and so would never ask for the items again."""
    with lab.home.popen([*AS_IF_WIDE, PYTHON, "-c", CONSUMER], user="om", stdin=PIPE, stdout=PIPE) as parent:
        worker = int(read_line(parent))
        ask(lab.home, "migrate", pid=worker, to=2)
        for item in "abc":
            assert ask_process(parent, item) == "taken"
            lab.home.wait_for(lambda: not outlook(lab.home, worker)["why_lost"], "its point")
        for item in "defgh":
            assert ask_process(parent, item) == "taken"
        with held(lab.home, "home-recovering"):
            crash_guests(lab.host)
            lab.home.path_of("/tmp/consumer-stop").touch()
        lab.home.wait_for(lambda: re.search(rf"process\.(lost|recovered) pid={worker} ", lab.home.log()), "the outcome")
        assert lab.home.path_of("/tmp/consumed").read_text().split()[:7] == list("abcdefg")
        parent.communicate(b"")


def _until_tasks_are_logged(lab: FaultLab, workers: list[int]) -> None:
    def have_old_points() -> bool:
        return all((outlook(lab.home, pid)["repeat_s"] or 0) > 0.3 for pid in workers)

    lab.home.wait_for(have_old_points, "their points")


@pytest.mark.slow
def test_a_recovered_worker_shares_its_unchanged_pages_with_its_parent(lab: FaultLab) -> None:
    lab.home.path_of("/tmp/forked_data.py").write_bytes((PROGRAMS / "forked_data.py").read_bytes())
    with start(lab.home, PYTHON, "/tmp/forked_data.py", user="om") as parent:
        ask(lab.home, "migrate", pid=(pid := int(ask_process(parent, "0 os.getpid()"))), to=2)
        digest = ask_process(parent, "0 change(0) or digest()")
        lab.home.wait_for(lambda: not outlook(lab.home, pid)["why_lost"], "its point")
        crash_guests(lab.host)
        assert ask_process(parent, "0 digest()") == digest
        assert own_mb(lab.home, pid) < 50


@pytest.mark.slow
def test_the_user_of_a_stuck_pool_is_told_how_to_end_it(rare: FaultLab) -> None:
    with _pool_with_workers_away(rare, "pool") as (pool, workers):
        command = f"kill -9 -{pool.pid}"
        with silent_host(rare):
            rare.home.wait_for(lambda: outlook(rare.home, workers[0]).get("waiting"), "the end of its lease")
            assert command in rare.home.run(["mosctl", "explain", str(workers[0])]).stdout
            crash_guests(rare.host)
        assert b"whole pool" in _read_until(pool.terminal, command.encode())
        rare.home.run(["sh", "-c", command], user="om")
        assert pool.wait() == -signal.SIGKILL


@contextlib.contextmanager
def _pool_with_workers_away(
    lab: FaultLab, kind: str, *prefix: str, results: str = ""
) -> Iterator[tuple[NodeProcess, list[int]]]:
    """With `results`, the tasks are short."""
    if kind not in ("pool", "executor"):
        require(f"python3-{kind}")
    for name in ("long_task.py", "short_tasks.py"):
        lab.home.path_of(f"/tmp/{name}").write_bytes((PROGRAMS / name).read_bytes())
    argv = [*prefix, PYTHON, "/tmp/short_tasks.py" if results else "/tmp/long_task.py", kind, results]
    with lab.home.popen(argv, user="om", stdin=TERMINAL, stdout=TERMINAL, stderr=TERMINAL) as pool:
        workers = [int(pid) for pid in re.findall(rb"\d+", _read_until(pool.terminal, b"."))]
        for pid in workers:
            ask(lab.home, "migrate", pid=pid, to=2)
        os.write(pool.terminal, b"moved\n")
        _read_until(pool.terminal, b"begun")
        yield pool, workers


def test_a_full_disk_means_no_point_and_no_harm(lab: FaultLab) -> None:
    state = "/var/lib/openmosix"
    lab.home.run(["sh", "-ec", f"mount -t tmpfs -o size=1m full {state}"])
    try:
        with Chain(lab.home, "full") as chain:
            chain.move()
            assert outlook(lab.home, chain.pid)["why_lost_code"] == "point-no-room"
            with held(lab.home, "home-point-captured") as reached:
                reached()
            chain.say("running")
            chain.goes_on()
            assert outlook(lab.home, chain.pid)["why_lost_code"] == "point-no-room"
            chain.ends()
        lab.wait_clean()
    finally:
        lab.home.run(["umount", "--lazy", state])


def _read_until(terminal: int | None, wanted: bytes) -> bytes:
    assert terminal is not None
    seen = b""
    while wanted not in seen:
        seen += os.read(terminal, 4096)
    return seen
