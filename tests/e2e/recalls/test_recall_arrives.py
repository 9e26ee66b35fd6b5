"""A recall arrives from every state that a job can enter on a host, whether the job was moved or placed."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
import shlex
import shutil
import signal
import time
from collections.abc import Iterator

import pytest

from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, read_line, start
from tests.e2e.placement.test_placed_jobs import ANSWERS, USER, WHERE, home, jobs, lab  # noqa: F401
from tests.support.clusters import stay
from tests.support.fault_lab import barring, failing, held
from tests.support.placed_lab import processes_named
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
STATES = {
    "beside_orphans": ["placed"],
    "in_orphan": [],
    "root_ends": ["placed"],
    "root_is_killed": ["moved"],
    "late_session": [],
    "main_thread_ends": ["moved"],
    "unread_connections": ["moved"],
    "packets": [],
    "descriptors_in_flight": [],
    "forkserver": ["moved"],
    "fifo_in_vfork": [],
    "passed_events": [],
    "workers": [],
    "locked_twice": [],
    "shared_locks": [],
    "many_locks": [],
    "locked_and_deleted": [],
    "locked_through_mapping": [],
    "many_descriptors": [],
    "system_v": ["moved"],
    "new_terminal": ["moved"],
    "traced_child": [],
    "thread_apart": [],
    "lasting_orphan": [],
    "interfaces": [],
    "removed_on_overlay": [],
    "long_paths": [],
    "beyond_path_max": [],
    "barred_above": [],
    "closed_directory": ["placed"],
    "deleted_in_vfork": [],
    "execute_only": [],
    "beside_32_bit": [],
    "subreaper": [],
    "moved_vdso": [],
    "unmapped_vdso": [],
    "vdso_after_exec": [],
    "at_deputys_address": [],
    "large_queues": [],
    "closed_but_watched": ["moved"],
    "watched_from_the_start": [],
    "renumbered_pipes": [],
    "pending_signals": [],
}
"""The functions of `obstacles`, each with the ways that are not left to the slow tests."""
CASES = [(state, way) if way in STATES[state] else slow(state, way) for state in STATES for way in ("moved", "placed")]
CASES += [("locked_in_vfork", "moved"), slow("protection_key", "placed")]
CASES += [pytest.param("protection_key", "moved", marks=[pytest.mark.slow, pytest.mark.pkeys])]
CASES += [("locks_renumbered", "moved"), slow("adopted", "moved")]
CASES += [("clone3_namespace", "moved"), slow("shared_otherwise", "moved")]
CASES += [("only_in_flight", "moved"), slow("large_memfd", "placed")]
CASES += [slow(state, "moved") for state in ("large_memfd", "output_in_flight", "epoll_in_flight")]
CASES += [slow(state, "moved") for state in ("lock_among_twins", "both_kinds_of_lock")]
CASES += [slow("terminal_by_open", "moved"), slow("terminal_of_root", "moved")]
CASES += [slow(state, "moved") for state in ("pipe_of_an_ended_child", "new_lock_in_flight", "old_lock_in_flight")]
CASES += [slow("both_kinds_renumbered", "moved")]
CASES += [slow("lock_of_an_ended_child", "moved"), slow("flock_of_an_ended_child", "moved")]
LAST_STEP, MEMORY_WRITTEN = "home-last-step", "home-return"
"""Fault points of a return."""
ABORTED = (
    *("beside_orphans", "in_orphan", "root_ends", "late_session", "workers", "passed_events"),
    *("closed_but_watched", "watched_from_the_start", "many_descriptors", "locked_twice", "shared_locks"),
    *("locked_through_mapping", "at_deputys_address", "vdso_after_exec", "pending_signals"),
)
"""Those of STATES that change much in a deputy, and whose recall waits for the next attempt."""
ABORTS = [("renumbered_pipes", way, LAST_STEP) for way in ("moved", "placed")]
ABORTS += [slow("renumbered_pipes", way, MEMORY_WRITTEN) for way in ("moved", "placed")]
ABORTS += [slow(state, way, LAST_STEP) for state in ABORTED for way in ("moved", "placed")]
CHANGES = {
    "replaced": "for f in sh lib/libm.so data; do cp $f new; mv new $f; done",
    "removed": "rm -r $PWD",
    "renamed": "mv sh old; mv lib libs; cp old sh",
    "touched": "touch sh lib/libm.so",
    "unreadable": "chmod 111 sh; chmod 0 lib/libm.so",
    "hidden": "chmod 0 .",
}
"""What happens at home to a job's program, library and open file."""
IS_FILTERED = "while read name value; do [ $name = Seccomp: ] && echo $value; done < /proc/self/status"
"""Starts no program."""
EVALUATES = """
import ctypes, os, struct, subprocess, sys
libc, allow = ctypes.CDLL(None), ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF_0000))
print("ready", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""
LOOP = 'seq 200000 | { read line; "$@" 3<&0 <&4; md5sum; }'
LOOP_WITH_BACKGROUND = 'seq 200000 | { exec 3<&0; sleep 99 >&- & "$@" <&4; kill $!; md5sum; }'
PACKETS = f"""{PYTHON} -ISc '
import os, socket, subprocess, sys
(far, near), server = socket.socketpair(type=socket.SOCK_SEQPACKET), socket.socket(1, socket.SOCK_SEQPACKET)
server.bind("socket"), server.listen()
fds = far.fileno(), server.fileno()
job = subprocess.Popen([*sys.argv[1:], *map(str, fds)], pass_fds=fds)
far.close(), server.close(), near.recv(9), near.send(b"one"), near.send(b""), near.send(b"two")
(client := socket.socket(1, socket.SOCK_SEQPACKET)).connect("socket"), client.send(b"a"), client.send(b"b")
near.send(near.recv(9).upper()), job.wait()
' "$@"; exit"""
SHARED_SOCKET = f"""{PYTHON} -ISc '
import os, socket, subprocess, sys
near, server = socket.socket(socket.FAMILY), socket.socket(socket.FAMILY)
server.bind("socket" if server.family == socket.AF_UNIX else ("127.0.0.1", 0)), server.listen()
near.connect(server.getsockname()), server.accept()[0].sendall(b"job;parent")
subprocess.run(sys.argv[1:], pass_fds=[3]), print(near.recv(99))
' "$@"; exit"""
THREAD_AND_CHILD = """
import ctypes, os, threading
print("ready", flush=True), input()
reader, writer = os.pipe()
(child := os.fork()) or (os.close(writer), os.read(reader, 1), os._exit(0))
(thread := threading.Thread(target=os.read, args=(reader, 1), daemon=True)).start()
print(child, thread.native_id, flush=True), input()
ctypes.CDLL(None).inotify_init()
print("away" if "Seccomp:\\t2" in open("/proc/self/status").read() else "home", flush=True)
"""
NEW_THREADS = """
import threading
print("ready", flush=True)
while input():
    (thread := threading.Thread()).start(), thread.join()
    print(thread.native_id, flush=True)
"""
TAKES_IDS = """
import os, signal, sys
from pathlib import Path
counter = Path("/proc/sys/kernel/ns_last_pid")
before = counter.read_text()
for pid in range(*map(int, sys.argv[1:])):
    while not os.path.exists(f"/proc/{pid}"):
        counter.write_text(str(pid - 1)), os.fork() or signal.pause()
counter.write_text(before)
print("ready", flush=True), input(), os.killpg(0, signal.SIGKILL)
"""
WRITER = """
import mmap, os, sys
memory = mmap.mmap(3, 0) if sys.argv[1] == "mapped" else open(os.devnull)
print("ready", flush=True), input()
memory.close(), os.close(3)
print("closed", "away" if "Seccomp:\\t2" in open("/proc/self/status").read() else "home", flush=True), input()
"""


@pytest.fixture(scope="module", autouse=True)
def obstacles(lab: Cluster) -> None:
    stay(lab.nodes[1])  # a crowded home would learn the program, and place the runs that are to start at home
    shutil.copytree(PROGRAMS / "obstacles", lab.nodes[1].path_of("/tmp/obstacles"), dirs_exist_ok=True)
    maker = [PYTHON, "-c", (PROGRAMS / "recalled.py").read_text()]
    lab.nodes[1].run(maker, data=b"write_32_bit('/tmp/program-32')\n")


@pytest.fixture(scope="module", autouse=True)
def overlay(lab: Cluster) -> Iterator[None]:
    layers = "lowerdir=lower,upperdir=upper,workdir=work"
    script = f"cd /tmp; mkdir -m 777 overlay lower upper work; mount -t overlay -o {layers} none overlay"
    lab.nodes[1].run(["sh", "-ec", script])
    yield
    lab.nodes[1].run(["umount", "--lazy", "/tmp/overlay"])


def outcome(home: Node, state: str, way: str, *more: str, aborted_at: str = "") -> tuple[list[str], int]:
    """The sorted output of `obstacles`, and its status.  `aborted_at`: the step at which its first return fails."""
    argv = [*(["mosrun", "-2"] if way == "placed" else []), PYTHON, "-IS", "/tmp/obstacles", state, *more]
    with (
        barring(home.path_of("/tmp")),
        contextlib.closing(home.popen(argv, user=USER, stdin=PIPE, stdout=PIPE, directory="/tmp")) as process,
    ):
        assert process.stdin is not None
        assert read_line(process) == "ready"
        assert (process.pid in jobs(home)) == (way == "placed")
        if way == "moved":
            migrate(home, process, 2)
        logged = len(home.log())
        with failing(home, f"{aborted_at}-{process.pid}") if aborted_at else contextlib.nullcontext():
            process.stdin.write(b"\n")
            home.wait_for(lambda: not aborted_at or "a fault point is set" in home.log()[logged:], "the abort")
        return sorted(iter(lambda: read_line(process), "")), process.wait()


@pytest.mark.parametrize(("state", "way"), [*CASES, ("tcp_to_itself", "moved"), ("barred_from_the_start", "moved")])
def test_a_job_ends_as_it_would_have_at_home(home: Node, state: str, way: str) -> None:
    logged = len(home.log())
    expected = outcome(home, state, "at home")
    assert "home" in expected[0]
    assert outcome(home, state, way) == expected, home.log()[logged:]
    assert "recall_failed" not in home.log()[logged:]


@pytest.mark.parametrize(("state", "way", "step"), ABORTS)
def test_an_aborted_return_leaves_no_trace(home: Node, state: str, way: str, step: str) -> None:
    logged, expected = len(home.log()), outcome(home, state, "at home")
    assert outcome(home, state, way, aborted_at=step) == expected, home.log()[logged:]
    assert "restore_not_undone" not in home.log()[logged:]


def test_a_close_takes_effect_before_the_shim_has_finished(home: Node) -> None:
    with start(home, PYTHON, "-IS", "/tmp/obstacles", "closed_at_once", user=USER) as job:
        migrate(home, job, 2)
        with held(home, "home-finished") as until_held:
            assert [ask(job, ""), read_line(job)] == ["home", "True"]
            until_held()


@pytest.mark.parametrize(
    "state",
    [
        "shared_sockets",
        *map(slow, ("shared_sockets_closed", "shared_sockets_shut", "shared_sockets_left")),
        *map(slow, ("tcp_unaccepted", "tcp_over_a_frame", "tcp_unsent", "tcp_clients", "tcp_shared_listener")),
        *map(slow, ("connecting", "shared_sockets_shut_at_home")),
    ],
)
def test_sockets_come_home_with_all_that_waits_in_them(home: Node, state: str) -> None:
    logged, expected = len(home.log()), outcome(home, state, "at home")
    assert expected[1] == 0
    assert outcome(home, state, "moved") == expected, home.log()[logged:]


@pytest.mark.parametrize(
    ("script", "state", "way"),
    [
        (LOOP, "shared_pipe", "placed"),
        slow(LOOP, "shared_pipe", "moved"),
        slow(LOOP_WITH_BACKGROUND, "shared_pipe", "placed"),
        slow(LOOP_WITH_BACKGROUND, "shared_pipe", "moved"),
        *(slow(SHARED_SOCKET.replace("FAMILY", "AF_UNIX"), "polled_socket", way) for way in ("moved", "placed")),
        slow(SHARED_SOCKET.replace("FAMILY", "AF_INET"), "polled_socket", "moved"),
        slow(PACKETS, "packets_from_home", "moved"),
    ],
    ids=lambda value: value if len(value) < 20 else "",
)
def test_unread_input_from_home_is_kept(home: Node, script: str, state: str, way: str) -> None:
    logged = len(home.log())
    expected = output_of(home, script, state, "at home")
    assert "home" in expected
    assert output_of(home, script, state, way) == expected, home.log()[logged:]
    assert "recall_failed" not in home.log()[logged:]


def output_of(home: Node, script: str, state: str, way: str) -> list[str]:
    """The output of a script that stays at home, and starts `obstacles` with "$@"."""
    job = [*(["mosrun", "-2"] if way == "placed" else []), PYTHON, "-IS", "/tmp/obstacles", state]
    with start(home, "bash", "-c", f"cd $(mktemp -d); exec 4<&0; {script}", "bash", *job, user=USER) as shell:
        if way == "moved":
            pid = home.run(["pgrep", "-f", f"^{PYTHON} -IS /tmp/obstacles {state}"]).stdout.strip()
            home.run(["migrate", pid, "2"])
        assert bool(jobs(home)) == (way == "placed")
        return [ask(shell, ""), *iter(lambda: read_line(shell), "")]


@pytest.mark.slow
def test_a_tcp_connection_with_full_buffers_comes_home(home: Node) -> None:
    with start(home, PYTHON, "-IS", "/tmp/obstacles", "tcp_peer", user=USER) as peer:
        port = ask(peer, "")
        assert outcome(home, "tcp_unread", "moved", port) == (["True", "True True", "home"], 0), home.log()
        peer.send_signal(signal.SIGKILL)


@pytest.mark.slow
def test_a_server_moves_although_a_client_keeps_waiting(home: Node) -> None:
    """With scaled time-outs, the attempts to freeze it at a better moment run out before the time for them."""
    sock = "import socket; s = socket.socket(socket.AF_UNIX); s.{}; print('ready', flush=True); input(); "
    serve = sock.format("bind('/tmp/waited'); s.listen()") + "print(s.accept()[0].recv(9).decode(), flush=True)"
    call = sock.format("connect('/tmp/waited'); s.send(b'waited')")
    with start(home, PYTHON, "-c", serve, user=USER) as server, start(home, PYTHON, "-c", call, user=USER):
        migrate(home, server, 2)
        assert ask(server, "") == "waited"


def test_new_clients_wait_at_home_while_a_server_is_recalled(home: Node) -> None:
    with start(home, PYTHON, "-IS", "/tmp/obstacles", "busy_server", user=USER) as server:
        migrate(home, server, 2)
        calls = f"echo ready; while : <> /dev/tcp/127.0.0.1/{ask(server, '')}; do sleep 0.01; done 2> /dev/null"
        with start(home, "bash", "-c", calls, user=USER):
            assert read_line(server) == "home", home.log()


@pytest.mark.parametrize(
    ("change", "steps"),
    [
        ("replaced", "start change move"),
        ("unreadable", "move start change"),
        *(slow(change, "place start change") for change in ("replaced", "removed", "unreadable")),
        *(slow(change, "start move change") for change in CHANGES),
        *(slow(change, "move start change") for change in CHANGES if change != "unreadable"),
        slow("removed", "start change move"),
    ],
)
@pytest.mark.needs("dash")
def test_a_job_comes_home_with_the_very_files_that_it_uses(lab: Cluster, home: Node, change: str, steps: str) -> None:
    """They are root's, as in an upgrade."""
    install = "cd $(mktemp -d); chmod 755 .; mkdir lib; cp /bin/dash sh; cp /lib/x86*/libm.so.6 lib/libm.so; : > data"
    path, *inodes = home.run(["sh", "-ec", f"{install}; pwd; stat -c%i sh lib/libm.so data"]).stdout.split()
    prefix = ["mosrun", "-2"] if "place" in steps else []
    with contextlib.ExitStack() as after, start(home, *prefix, "sh", "-c", ANSWERS, user=USER) as shell:
        for step in steps.split():
            if step == "start":
                line = f"LD_PRELOAD={path}/lib/libm.so exec {path}/sh -c 'unset LD_PRELOAD; {ANSWERS}' 3< {path}/data"
                assert ask(shell, line) == "ready"
            elif step == "change":
                home.run(["sh", "-ec", CHANGES[change]], directory=path)
            elif step == "move":
                migrate(home, shell, 2)
            elif step == "place":  # a recalled job of mosrun is moved to its node again, if that accepts it
                after.callback(lab.nodes[2].run, ["mosctl", "noblock"])
                lab.nodes[2].run(["mosctl", "block"])
        assert ask(shell, IS_FILTERED) == "2"
        assert ask(shell, f"ionice -p 1 > /dev/null; {IS_FILTERED}") == "0", home.log()
        links = f"cd /proc/{shell.pid}; stat -Lc%i exe map_files/$(grep -m1 libm.so maps | cut -d' ' -f1) fd/3"
        assert home.run(["sh", "-ec", links]).stdout.split() == inodes


def in_flight(path: str) -> str:
    """The expression that opens a new file as `fd`, and sends it to `pair[1]`."""
    send = f"socket.send_fds(pair[0], [b'x'], [fd := os.open({path!r}, os.O_RDWR | os.O_CREAT)])"
    return f"(pair := (socket := __import__('socket')).socketpair()), {send}"


@pytest.mark.slow
def test_a_lock_in_flight_at_home_is_kept(home: Node) -> None:
    with start(home, PYTHON, "-ISc", EVALUATES, user=USER) as job:
        ask(job, f"{in_flight('/tmp/locked')}, libc.flock(fd, 2), os.close(fd)")
        moved = home.run(["migrate", str(job.pid), "2"], check=False)
        assert ask(job, "libc.inotify_init() > 0") == "True"
        assert home.run(["flock", "-n", "/tmp/locked", "true"], check=False).returncode == 1
        assert moved.returncode


@pytest.mark.parametrize("way", ["moved", "placed"])
def test_a_job_comes_home_as_the_programs_that_it_has_started(home: Node, way: str) -> None:
    with start(home, *["mosrun", "-2"] * (way == "placed"), "sh", "-c", ANSWERS, "sh", EVALUATES, user=USER) as job:
        if way == "moved":
            migrate(home, job, 2)
        assert ask(job, f'exec {PYTHON} -ISc "$1"') == "ready"
        child = ask(job, "(child := subprocess.Popen('cat', stdin=subprocess.PIPE)).pid")
        is_away = "'Seccomp:\\t2' in open('/proc/self/status').read()"
        programs = f"os.readlink('/proc/self/exe'), os.readlink('/proc/{child}/exe')"
        away = ask(job, programs)
        assert ask(job, is_away) == "True"
        assert ask(job, f"libc.inotify_init() > 0, {is_away}") == "(True, False)"
        assert ask(job, programs) == away


def test_the_superuser_signals_all_processes_from_home(home: Node) -> None:
    with start(home, "sh", "-c", ANSWERS, user="root") as shell:
        migrate(home, shell, 2)
        assert ask(shell, f"kill -0 -1 && {WHERE}") == "home"


def test_a_job_that_inherits_a_program_for_writing_starts_at_home(home: Node) -> None:
    script = f'f=$(mktemp); exec 3> $f; for mode in -x +x; do chmod $mode $f; mosrun -2 sh -c "{WHERE}"; done'
    assert home.run(["sh", "-c", script], user=USER).stdout.split() == ["away", "home"]


@pytest.mark.parametrize("way", ["moved", slow("placed")])
def test_ids_from_the_host_stay_free_while_the_counter_at_home_passes_them(home: Node, way: str) -> None:
    prefix, counter = ["mosrun", "-2"] * (way == "placed"), "/proc/sys/kernel/ns_last_pid"
    with start(home, *prefix, PYTHON, "-ISc", THREAD_AND_CHILD, user=USER) as job:
        if way == "moved":
            migrate(home, job, 2)
        thread = int(ask(job, "").split()[1])
        before = home.run(["sh", "-c", f"cat {counter}; echo {thread - 100} > {counter}"]).stdout
        home.wait_for(home.path_of(f"/proc/{thread}").exists, "the reservation")
        crowd = f"until sleep 999 & [ $! -gt {thread} ]; do :; done; echo ready; wait"
        with start(home, "sh", "-c", crowd, user=USER) as others:
            try:
                assert ask(job, "") == "home"
            finally:
                home.run(["sh", "-c", f"kill -KILL -{others.pid}; echo {int(before)} > {counter}"])


@pytest.mark.parametrize("way", [slow("moved"), slow("placed")])
def test_a_job_gets_no_id_that_home_has_given_away_since_it_left(home: Node, way: str) -> None:
    with start(home, *["mosrun", "-2"] * (way == "placed"), PYTHON, "-ISc", NEW_THREADS, user=USER) as job:
        if way == "moved":
            migrate(home, job, 2)
        first = latest = int(ask(job, "go"))
        taken = range(first + 30, first + 34)
        with start(home, PYTHON, "-ISc", TAKES_IDS, str(taken.start), str(taken.stop), user="root") as others:
            while first <= latest < taken.start:
                time.sleep(0.5)
                latest = int(ask(job, "go"))
            assert ask(others, "") == ""
        assert latest not in taken


@pytest.mark.slow
def test_a_recall_waits_for_an_id_that_is_taken_nevertheless(home: Node) -> None:
    with start(home, "mosrun", "-2", PYTHON, "-ISc", THREAD_AND_CHILD, user=USER) as job:
        thread, logged = int(ask(job, "").split()[1]), len(home.log())
        with start(home, PYTHON, "-ISc", TAKES_IDS, str(thread), str(thread + 1), user="root") as other:
            assert job.stdin is not None
            job.stdin.write(b"\n")
            home.wait_for(lambda: "home.recall_waits" in home.log()[logged:], "the notice", 60)
            assert ask(other, "") == ""
        assert read_line(job) == "home"


@pytest.mark.slow
def test_only_a_child_creates_a_timer_away_if_home_cannot_choose_its_id(home: Node) -> None:
    switch = home.path_of(f"/run/openmosix/{SWITCH_DIRECTORY}/{Feature.TIMER_RESTORE_IDS.value}")
    create = "libc.syscall(222, 1, None, ctypes.byref(timer := ctypes.c_int())) or timer.value"
    is_away = "'Seccomp:\\t2' in open('/proc/self/status').read()"
    switch.parent.mkdir(exist_ok=True)
    switch.touch()
    try:
        with start(home, PYTHON, "-ISc", EVALUATES, user=USER) as job:
            assert [ask(job, line) for line in (create, "libc.syscall(226, timer)")] == ["0", "0"]  # timer_delete
            migrate(home, job, 2)
            assert ask(job, f"subprocess.call(['timeout', '99', 'true']), {is_away}") == "(0, True)"
            assert ask(job, f"{create}, {is_away}") == "(1, False)"
    finally:
        switch.unlink()


@pytest.mark.parametrize("way", ["placed", slow("shared"), slow("mapped")])
def test_a_program_that_a_job_has_written_and_closed_runs_at_home(home: Node, way: str) -> None:
    path = f"/tmp/written-{way}"
    command = f"exec {'mosrun -2' * (way == 'placed')} {PYTHON} -ISc {shlex.quote(WRITER)} {way}"
    with start(home, "sh", "-c", f"exec 3<> {path}; cat /bin/true >&3; {command}", user=USER) as job:
        other = f"exec 3>> {path}; echo ready; read go"
        with start(home, "sh", "-c", other, user=USER) if way == "shared" else contextlib.nullcontext():
            if way != "placed":
                migrate(home, job, 2)
        assert ask(job, "") == "closed away"
        home.run(["sh", "-c", f"chmod +x {path}; {path}"], user=USER)


def test_the_children_of_a_root_that_is_killed_at_home_come_home(home: Node) -> None:
    with start(home, "sh", "-c", f"sh -c '{ANSWERS}'; exit", user=USER) as shell:
        migrate(home, shell, 2)
        home.run(["kill", "-KILL", str(shell.pid)])
        home.wait_for(lambda: ask(shell, WHERE) == "home", "the recall")
        assert ask(shell, "sync; echo $?") == "0"


@pytest.mark.parametrize("way", ["moved", "placed"])
def test_a_child_forked_away_outlives_a_root_that_is_killed_at_home(home: Node, way: str) -> None:
    with root_with_child_away(home, way) as shell:
        home.run(["kill", "-KILL", str(shell.pid)])
        assert shell.wait() == -signal.SIGKILL
        home.wait_for(lambda: ask(shell, WHERE) == "home", "the recall")
        assert ask(shell, "sync; echo $?") == "0"
    home.wait_for(lambda: not processes_named(home, "om-children"), "the end of the successor")


@pytest.mark.parametrize("way", [slow("moved"), "placed"])
def test_a_child_forked_away_is_killed_with_its_group(home: Node, way: str) -> None:
    with root_with_child_away(home, way) as shell:
        home.run(["kill", "-KILL", "--", f"-{shell.pid}"])
        assert read_line(shell) == ""


@contextlib.contextmanager
def root_with_child_away(home: Node, way: str) -> Iterator[NodeProcess]:
    """The leader of a process group, with a child that runs each line of their input."""
    prefix = ["mosrun", "-2"] if way == "placed" else []
    with start(home, *prefix, "sh", "-c", f"echo ready; read go; sh -c '{ANSWERS}'; exit", user=USER) as shell:
        if way == "moved":
            migrate(home, shell, 2)
        assert ask(shell, "go") == "ready"
        assert ask(shell, WHERE) == "away"
        shell.send_signal(signal.SIGCONT)  # a placed job gets the usual deputy
        traced = ["pgrep", "--runstates", "t", "-P", str(shell.pid), "om-children"]
        home.wait_for(lambda: home.run(traced, check=False).stdout, "the proxy child")
        yield shell
