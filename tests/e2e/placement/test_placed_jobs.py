"""Programs that start on another node, seen from home: descriptors, signals, the end, recalls and faults."""

import contextlib
import shlex
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.wire.placed_records import listed_jobs, read_usage
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, read_line, start
from tests.support.clusters import ask as ask_daemon
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import PLACING, processes_named, wait_until_placing
from tests.support.shell_screen import PROMPT, Screen

USER = "om"
WHERE = "grep -q '^Seccomp:.0' /proc/self/status && echo home || echo away"
ANSWERS = 'echo ready; while read line; do eval "$line"; done'
SIGNALLED = 128


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-placed", start_daemon=False, real_time=True) as cluster:
        configure(cluster.nodes[1], PLACING)
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        yield cluster


@pytest.fixture
def home(lab: Cluster) -> Iterator[Node]:
    """Home, once it places programs.  No test may leave a job or an error behind."""
    node = lab.nodes[1]
    logged = [len(one.log()) for one in lab.nodes.values()]
    wait_until_placing(node)
    yield node
    node.wait_for(lambda: not jobs(node) and not list(node.path_of("/run/openmosix").glob("away/*")), "no jobs", 10)
    logs = "".join(one.log()[start:] for one, start in zip(lab.nodes.values(), logged, strict=True))
    assert "Traceback" not in logs, logs


def jobs(node: Node) -> list[int]:
    return [job[0] for placer in node.path_of("/run/openmosix/placers").glob("*/") for job in listed_jobs(placer)]


def ended_on(host: Node) -> int:
    return sum(read_usage(jail).jobs for jail in host.path_of("/run/openmosix/standing").glob("*/"))


def run_at_home(home: Node, script: str) -> str:
    """Run `script` in a new directory.  `away COMMAND` starts a shell on node 2."""
    away = 'away() { mosrun -2 sh -c "$1"; }; cd $(mktemp -d); '
    return home.run(["bash", "-c", f"exec 2>&1; {away}{script}"], user=USER, check=False).stdout


def shell(home: Node, script: str) -> str:
    """Like `run_at_home`, with every program placed.  mosrun would move one that was not."""
    logged = len(home.log())
    output = run_at_home(home, script)
    assert "move." not in home.log()[logged:], home.run(["mosctl", "decisions"]).stdout
    return output


def recalled(home: Node, script: str, cause: str) -> str:
    """Like `shell`, for a job that is recalled because it is about to do `cause`."""
    logged = len(home.log())
    output = run_at_home(home, script)
    home.wait_for(lambda: f"about to {cause}" in home.log()[logged:], "the recall")
    return output


@contextlib.contextmanager
def placed_shell(home: Node) -> Iterator[NodeProcess]:
    """A placed shell that runs each line of its input."""
    with home.popen(["mosrun", "-2", "sh", "-c", ANSWERS], user=USER, stdin=PIPE, stdout=PIPE) as process:
        assert read_line(process) == "ready"
        assert process.pid in jobs(home), home.run(["mosctl", "decisions"]).stdout
        yield process


def signal_helper(node: Node, name: str, signo: int) -> None:
    node.run(["kill", f"-{int(signo)}", node.run(["pgrep", "-xo", f"om-{name}"]).stdout.strip()])


def test_a_compiler_runs_on_the_host_and_its_files_are_there_when_it_ends(lab: Cluster, home: Node) -> None:
    before = ended_on(lab.nodes[2])
    script = (
        'for n in 3 4; do echo "int main() { return $n; }" > a.c; mosrun -2 gcc a.c; ./a.out; echo $?; done; '
        "mosrun -2 gcc missing.c 2>&1 | grep -c 'No such file'"
    )
    assert shell(home, script) == "3\n4\n1\n"
    lab.wait_for(lambda: ended_on(lab.nodes[2]) >= before + 3, "three more jobs on the host", 5)


def test_the_parent_sees_how_the_body_has_ended(home: Node) -> None:
    assert shell(home, f'away "{WHERE}; exit 7"; echo $?') == "away\n7\n"
    assert shell(home, "away 'kill -USR1 $$' 2>/dev/null; echo $?") == f"{SIGNALLED + signal.SIGUSR1}\n"


def test_jobs_and_home_write_one_log_through_one_offset(home: Node) -> None:
    script = (
        f'{{ echo first; for n in 1 2 3; do away "{WHERE}; seq 200 >&2" & done; wait; echo last; }} > log 2>&1; '
        "head -1 log; tail -1 log; grep -c away log; wc -l < log"
    )
    assert shell(home, script) == "first\nlast\n3\n605\n"


def test_make_collects_the_output_of_a_job_that_is_recalled_halfway(home: Node) -> None:
    rule = "all: a b\\na:\\n\\t@mosrun -2 sh -c 'echo one; flock lock echo two >&2'\\nb:\\n"
    assert recalled(home, f"printf {shlex.quote(rule)} > Makefile; make -j2 -O", "lock a file") == "one\ntwo\n"


def test_a_job_moves_the_offset_of_an_inherited_file(home: Node) -> None:
    assert shell(home, f'seq 3 > in; {{ read a; away "read b; {WHERE}"; cat; }} < in') == "away\n3\n"
    assert shell(home, f'exec 3<> gone; rm gone; away "{WHERE} >&3"; echo end >&3; cat /dev/fd/3') == "away\nend\n"


def test_pipes_carry_input_and_output_and_leave_unread_input_to_others(home: Node) -> None:
    assert shell(home, f'seq 200000 | away "cat; {WHERE}" | tail -2') == "200000\naway\n"
    assert shell(home, f'seq 3 | {{ away "read a; {WHERE}"; cat; }}') == "away\n2\n3\n"


def test_a_placed_make_takes_tokens_from_a_jobserver_at_home(home: Node) -> None:
    inner = f"all: a b\\na b:\\n\\t@touch $@; until [ -e a -a -e b ]; do sleep 0.02; done; {WHERE}\\n"
    script = f"printf {shlex.quote(inner)} > inner; "
    script += "printf 'all:\\n\\t+@mosrun -2 make -s -f inner\\n' > Makefile; timeout 20 make -s -j2"
    assert shell(home, script) == "away\naway\n"


def test_one_end_of_a_socket_pair_is_relayed(home: Node) -> None:
    program = (
        "import socket, subprocess\n"
        "ours, theirs = socket.socketpair()\n"
        f"command = ['mosrun', '-2', 'sh', '-c', '''read a; echo $a; {WHERE}''']\n"
        "job = subprocess.Popen(command, stdin=theirs, stdout=theirs)\n"
        "theirs.close(); ours.send(b'hello\\n')\n"
        "print(ours.makefile().read(), job.wait())"
    )
    assert shell(home, shlex.join([PYTHON, "-c", program])) == "hello\naway\n 0\n"


def test_a_reader_sees_the_end_when_the_body_closes_its_output(home: Node) -> None:
    with placed_shell(home) as process:
        assert ask(process, "exec >&-") == ""
        assert process.poll() is None
        assert process.pid in jobs(home)


def test_signals_pass_in_both_directions(home: Node) -> None:
    with placed_shell(home) as process, home.popen(["sleep", "60"], user=USER) as other:
        assert ask(process, "sleep 60 & trap 'echo got; kill $!' USR1; echo set; wait") == "set"
        process.send_signal(signal.SIGUSR1)
        assert read_line(process) == "got"
        assert ask(process, f"kill {other.pid}; {WHERE}") == "away"
        assert other.wait() == -signal.SIGTERM


def test_killing_the_held_process_kills_the_body(lab: Cluster, home: Node) -> None:
    before = ended_on(lab.nodes[2])
    with placed_shell(home) as process:
        process.kill()
        assert process.wait() == -signal.SIGKILL
    lab.wait_for(lambda: ended_on(lab.nodes[2]) > before, "the body's end", 5)


@pytest.mark.parametrize("use", ["test -c /dev/tty", ": >/dev/tty"])
def test_a_job_without_a_descriptor_for_its_terminal_comes_home_to_use_it(home: Node, use: str) -> None:
    screen = Screen(home, USER)
    try:
        screen.type(f'mosrun -2 bash -c "{WHERE}; {use} && {WHERE}" </dev/null 2>&1 | tr a-z A-Z\n')
        assert screen.expect("HOME\r\n").endswith("AWAY\r\nHOME\r\n")
    finally:
        screen.close()


def test_the_keys_of_a_terminal_stop_continue_and_end_a_job(home: Node) -> None:
    screen = Screen(home, USER)
    try:
        screen.type(f'mosrun -2 sh -c "{WHERE} | tr a-z A-Z; tty; tr a-z A-Z"\n')
        screen.expect("AWAY\r\n/dev/pts/")
        screen.type("one\n")
        screen.expect("ONE")
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.type("fg\n")
        screen.expect('tr a-z A-Z"\r\n')
        screen.type("two\n")
        screen.expect("TWO")
        screen.type("\x03")
        screen.expect(PROMPT)
        screen.type("echo status $?\n")
        screen.expect(f"status {SIGNALLED + signal.SIGINT}")
    finally:
        screen.close()


def test_an_orphan_goes_on_at_home_after_the_job_has_ended(home: Node) -> None:
    orphan = f"(until test -e go; do sleep 0.05; done; {WHERE}) &"
    assert shell(home, f'{{ away "{orphan} exit 3"; echo $?; touch go; }} | cat') == "3\nhome\n"


def test_the_time_command_counts_the_cpu_time_on_the_host(home: Node) -> None:
    spin = f"{PYTHON} -c 'import time\nwhile time.process_time() < 0.3: pass'"
    times = shell(home, f"TIMEFORMAT='%U %S'; time (mosrun -2 {spin} & mosrun -2 {spin}; wait)")
    assert sum(map(float, times.split())) >= 0.6


def test_a_recalled_job_keeps_its_children_and_its_log(home: Node) -> None:
    job = "sleep 60 & echo before; flock lock echo locked; kill $!; wait $! 2>/dev/null; echo $?"
    script = f"{{ echo first; away '{job}'; echo last; }} > log; cat log"
    lines = recalled(home, script, "lock a file").split()
    assert lines == ["first", "before", "locked", str(SIGNALLED + signal.SIGTERM), "last"]


PLACED_CALLS = {
    "pwd.getpwuid(os.getuid())": "",
    "a, b = socket.socketpair(); a.sendmsg([b'x']); assert b.recv(1) == b'x'": "",
    "a = socket.socket(socket.AF_UNIX); a.connect('socket'); assert a.recv(9) == b'hello'": "reach the socket",
    "a, b = socket.socketpair(); socket.send_fds(a, [b'x'], [1]); socket.recv_fds(b, 1, 1)": "pass a descriptor",
    "assert open('fifo').read() == 'hello'": "open a FIFO",
    "assert os.read(os.open('fifo', os.O_RDWR), 9) == b'hello'": "open a FIFO",
    "assert open('/run/openmosix/hpc/admin/version').read()": "use the hpc tree",
}
SERVER = """import socket, subprocess, sys
(server := socket.socket(socket.AF_UNIX)).bind('socket')
server.listen()
job = subprocess.Popen(['mosrun', '-2', sys.executable, '-c', sys.argv[1]])
if "'socket'" in sys.argv[1]:
    server.accept()[0].send(b'hello')
if "'fifo'" in sys.argv[1]:
    print('hello', end='', file=open('fifo', 'w'))
job.wait()"""


@pytest.mark.parametrize(("call", "cause"), PLACED_CALLS.items())
def test_only_a_socket_or_fifo_of_home_causes_a_recall(home: Node, call: str, cause: str) -> None:
    job = f"import os, pwd, socket; {call}; print('done')"
    script = "mkfifo fifo; " + shlex.join(["timeout", "30", PYTHON, "-c", SERVER, job])
    assert (recalled(home, script, cause) if cause else shell(home, script)) == "done\n"


def test_migrate_brings_a_job_home_with_its_children(home: Node) -> None:
    with placed_shell(home) as process:
        child = ask(process, "sleep 60 & echo $!")
        home.run(["migrate", str(process.pid), "home"])
        assert not jobs(home)
        assert ask(process, WHERE) == "home"
        assert home.run(["ps", "-o", "ppid=,comm=", child]).stdout.split() == [str(process.pid), "sleep"]
        assert ask(process, "kill $!; wait $!; echo $?") == str(SIGNALLED + signal.SIGTERM)


def test_a_signal_to_the_process_group_reaches_the_children(home: Node) -> None:
    job = "(trap 'echo child; exit' TERM; echo ready; sleep 60 & wait) & wait"
    script = (
        f'set -m; away() {{ exec mosrun -2 sh -c "$1"; }}; away {shlex.quote(job)} > out & '
        "until pgrep -P $! om-children > /dev/null && grep -q ready out; do sleep 0.1; done; kill %1; "
        "until grep -q child out; do sleep 0.1; done; cat out"
    )
    assert "ready\nchild\n" in shell(home, script)


def test_a_program_that_never_ran_on_the_host_gets_its_input_at_home(lab: Cluster, home: Node) -> None:
    hold = lab.nodes[2].path_of("/run/openmosix/fault-points/placed-go")
    hold.parent.mkdir(exist_ok=True)
    home.run(["cp", "/bin/cat", "/tmp/placed-cat"], user=USER)
    hold.touch()
    with home.popen(["mosrun", "-2", "/tmp/placed-cat"], user=USER, stdin=PIPE, stdout=PIPE) as process:
        assert process.stdin is not None
        process.stdin.write(b"input\n")
        lab.wait_for(hold.with_suffix(".reached").exists, "Go on the host")
        home.run(["chmod", "-x", "/tmp/placed-cat"])
        time.sleep(0.5)  # until the host has heard of it
        hold.unlink()
        assert (process.communicate()[0], process.wait()) == (b"input\n", 0)


def test_the_deputy_shows_the_name_of_a_later_program(home: Node) -> None:
    with placed_shell(home) as process:
        assert ask(process, "exec bash -c 'echo started; read line'") == "started"
        assert Path(f"/proc/{process.host_pid}/comm").read_text() == "bash\n"
        assert Path(f"/proc/{process.host_pid}/cmdline").read_text() == "bash\0-c\0echo started; read line\0"
        assert process.pid in jobs(home)


def test_a_new_program_shows_at_home(home: Node) -> None:
    with placed_shell(home) as process:
        assert ask(process, "echo going; exec env -i A=b /bin/cat") == "going"
        environ = home.path_of(f"/proc/{process.pid}/environ")
        home.wait_for(lambda: environ.read_bytes() == b"A=b\0", "the new environment")
        assert environ.with_name("exe").readlink().name == "cat"
        assert ask(process, "42") == "42"
        home.run(["migrate", str(process.pid), "home"])
        assert ask(process, "43") == "43"


def test_its_host_lists_it_under_the_name_of_its_user(lab: Cluster, home: Node) -> None:
    with placed_shell(home) as process:
        rows = ask_daemon(lab.nodes[2], "process.table", guests="only")["rows"]
        assert [row["user"] for row in rows if row["home_pid"] == process.pid] == [USER]


def test_renice_reaches_the_body(home: Node) -> None:
    with placed_shell(home) as process:
        home.run(["renice", "7", str(process.pid)])
        home.wait_for(lambda: ask(process, "nice") == "7", "the new nice value", 10)


def test_a_limit_on_its_cpu_time_brings_it_home(home: Node) -> None:
    with placed_shell(home) as process:
        home.run(["prlimit", "--cpu=700:800", "--pid", str(process.pid)], user=USER)
        home.wait_for(lambda: process.pid not in jobs(home), "the recall")
        assert ask(process, f"echo $(ulimit -St) $(ulimit -Ht) $({WHERE})") == "700 800 home"


@pytest.mark.slow
def test_a_job_outlives_an_outage_and_both_daemons(lab: Cluster, home: Node) -> None:
    host = lab.nodes[2]
    with placed_shell(home) as process:
        for node in (home, host):
            node.kill_daemon()
        host.link("down")
        assert process.stdin is not None
        process.stdin.write(f"{WHERE}\n".encode())
        time.sleep(1)
        host.link("up")
        assert read_line(process) == "away"
        assert ask(process, f"flock /tmp/placed.lock true; {WHERE}") == "home"
        start_daemons(home, host)
        wait_for_map(lab)


@pytest.mark.parametrize("name", ["standing", "placer"])
def test_a_job_dies_by_sigkill_with_either_shim(lab: Cluster, home: Node, name: str) -> None:
    with placed_shell(home) as held, placed_shell(home) as with_deputy:
        assert ask(with_deputy, "kill -0 $PPID; echo sent") == "sent"
        signal_helper(home if name == "placer" else lab.nodes[2], name, signal.SIGKILL)
        assert (held.wait(), with_deputy.wait()) == (-signal.SIGKILL, -signal.SIGKILL)
    lab.wait_for(lambda: not list(lab.nodes[2].path_of("/run/openmosix/standing").glob("*/")), "the jail's end")


@pytest.mark.slow
def test_a_program_runs_at_home_if_the_host_does_not_answer(lab: Cluster, home: Node) -> None:
    signal_helper(lab.nodes[2], "standing", signal.SIGSTOP)
    try:
        assert run_at_home(home, "echo input | away 'cat >> once'; cat once") == "input\n"
    finally:
        signal_helper(lab.nodes[2], "standing", signal.SIGCONT)


@pytest.mark.parametrize(
    "before", ["pass", "__import__('ctypes').CDLL(None).prctl(15, b'new')"], ids=["held", "with a deputy"]
)
def test_its_parent_can_take_what_a_killed_job_has_held(home: Node, before: str) -> None:
    command = [PYTHON, "-c", (PROGRAMS / "killer.py").read_text(), "mosrun", "-2"]
    with start(home, *command) as parent:
        pid = int(ask(parent, f'job_does({before!r}) and job_does(\'program = open("program", "a")\')'))
        assert pid in jobs(home)
        placers = processes_named(home, "om-placer")
        assert ask(parent, f"kill({pid}, *{placers}), job.wait(), take_all()") == "(None, -9, 0)"
