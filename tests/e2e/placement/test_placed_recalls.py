"""What keeps a placed job away or brings it home: jobservers, locks, signals to its group, and changes at home."""

# ruff: noqa: F811 - the fixtures are imported

import contextlib
import shlex
from collections.abc import Callable, Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import PYTHON, ask, read_line
from tests.e2e.placement.test_placed_jobs import (  # noqa: F401
    USER,
    WHERE,
    home,
    jobs,
    lab,
    placed_shell,
    recalled,
    run_at_home,
    shell,
)
from tests.support.close_watch import CloseWatch
from tests.support.fault_lab import BAR_RESTORE_IN_PLACE, barring
from tests.support.placed_lab import processes_named

SIGNALS_ITS_GROUP = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGRTMIN})
wait, go = os.pipe()
if os.fork():
    print("Seccomp:\\t2" in open("/proc/self/status").read(), flush=True)
    os.kill(0, signal.SIGRTMIN)
    os.getpriority(os.PRIO_USER, 0)  # a recall, after which no signal is on its way
    os.write(go, b"x"), os.wait()
else:
    os.read(wait, 1)
print(len(list(iter(lambda: signal.sigtimedwait({signal.SIGRTMIN}, 0), None))))
"""
BUSY = """
import hashlib, os, select, sys
memory = bytearray(os.urandom(int(sys.argv[1]) << 20))
digest = hashlib.sha1(memory).digest()
print("busy", flush=True)
while not select.select([0], [], [], 0.002)[0]:
    for _ in range(2):
        for at in range(0, len(memory), 1 << 16):
            memory[at] ^= 1
print(sys.stdin.readline().strip(), hashlib.sha1(memory).digest() == digest, flush=True)
"""
EVALUATES = "import fcntl, os, sys\nfor line in sys.stdin: print(eval(line))"
NAMES_HOLDER = """
import fcntl, struct, sys
print(struct.unpack("hhqqi4x", fcntl.fcntl(open(sys.argv[1]), fcntl.F_GETLK, struct.pack("h30x", fcntl.F_WRLCK)))[4])
"""
JOBSERVER = 'mkfifo tokens; exec 9<> tokens; printf abc >&9; export MAKEFLAGS="-j4 --jobserver-auth=fifo:$PWD/tokens"; '
RECALL = "flock other true"
STORES = """
import mmap, os, sys
memory = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
for line in sys.stdin:
    before, memory[:1] = memory[:1], line[0].encode()
    print(before.decode(), flush=True)
"""


def new_directory(home: Node) -> str:
    return home.run(["mktemp", "-d"], user=USER).stdout.strip()


def test_a_recall_closes_no_file_that_the_job_is_writing(home: Node) -> None:
    folder = new_directory(home)
    with CloseWatch(home.path_of(folder)) as watch, placed_shell(home) as job:
        assert ask(job, f"exec 3>{folder}/out; echo half >&3; {WHERE}") == "away"
        assert ask(job, f"cd /tmp; {RECALL}; {WHERE}") == "home"
        assert watch.closed() == []
        assert ask(job, f"echo whole >&3; exec 3>&-; echo $(cat {folder}/out)") == "half whole"
        assert watch.closed() == ["out"]


@pytest.mark.slow
def test_expel_brings_home_six_busy_jobs_of_one_jail(lab: Cluster, home: Node) -> None:
    with contextlib.ExitStack() as stack:
        shells = [stack.enter_context(placed_shell(home)) for _ in range(6)]
        home.path_of("/tmp/busy.py").write_text(BUSY)
        for process, size_mib in zip(shells, (1, 2, 48, 3, 4, 5), strict=True):
            assert ask(process, f"{PYTHON} /tmp/busy.py {size_mib}") == "busy"
        assert len(jobs(home)) == 6
        stack.callback(lab.nodes[2].run, ["mosctl", "noblock"])
        lab.nodes[2].run(["mosctl", "expel"])
        assert not jobs(home)
        assert [(ask(process, "intact"), ask(process, WHERE)) for process in shells] == [("intact True", "home")] * 6


def test_a_compiler_below_a_fifo_jobserver_stays_away(home: Node) -> None:
    assert shell(home, f'{JOBSERVER} echo "int a;" > a.c; away "gcc -c a.c; {WHERE}" 9>&-') == "away\n"


def test_make_collects_the_output_of_jobs_in_temporary_files(home: Node) -> None:
    def make(recipe: str) -> str:
        return f"cat > Makefile <<'END'\nall:\n\t@mosrun -2 sh -c \"{recipe}\"\nEND\nmake -Otarget -j2"

    assert shell(home, make(f"echo first >&2; {WHERE}")) == "first\naway\n"
    assert run_at_home(home, make("echo first; flock lock echo locked >&2; echo last")) == "first\nlocked\nlast\n"


def test_getcwd_follows_a_rename_at_home(home: Node) -> None:
    top = new_directory(home)
    with placed_shell(home) as process:
        assert ask(process, f"mkdir {top}/old; cd {top}/old; /bin/pwd") == f"{top}/old"
        home.run(["mv", f"{top}/old", f"{top}/new"])
        home.wait_for(lambda: ask(process, "/bin/pwd 2>&1") == f"{top}/new", "the new name")
        assert process.pid in jobs(home)


def test_a_job_sees_a_store_to_a_page_that_is_dirty_already(home: Node) -> None:
    path = f"{new_directory(home)}/data"
    home.run(["sh", "-c", f"echo a > {path}"], user=USER)
    with home.popen([PYTHON, "-c", STORES, path], user=USER, stdin=PIPE, stdout=PIPE) as writer:
        assert ask(writer, "b") == "a"
        home.wait_for(lambda: home.run(["find", path, "!", "-newerct", "-2 seconds"]).stdout, "an old ctime")
        for before, after in ("bc", "cd"):
            assert shell(home, f'away "cat {path}; {WHERE}"') == f"{before}\naway\n"
            assert ask(writer, after) == before
    assert shell(home, f'away "cat {path}; {WHERE}"') == "d\naway\n"


def test_a_running_job_sees_a_mount_and_a_new_one_the_unmount(home: Node) -> None:
    point = new_directory(home)
    with placed_shell(home) as process:
        assert ask(process, f"touch {point}/below; ls {point}") == "below"
        home.run(["sh", "-c", f"mount -t tmpfs none {point}; touch {point}/above"])
        assert ask(process, f"ls {point}") == "above"
    home.run(["umount", "--lazy", point])
    assert shell(home, f'away "ls {point}; {WHERE}"') == "below\naway\n"


@pytest.mark.slow
def test_a_file_system_can_be_unmounted_while_the_jail_stands(home: Node) -> None:
    point, servers = new_directory(home), None
    for word in ("old", "new"):
        home.run(["mount", "-t", "tmpfs", "none", point])
        home.run(["sh", "-ec", f"mkdir -p a/b; echo {word} > a/b/file"], user=USER, directory=point)
        home.wait_for(lambda: home.run(["find", f"{point}/a/b/file", "!", "-newerct", "-3 seconds"]).stdout, "age")
        command = f'cd {point}/a; away "cat b/file b/file; ls b; {WHERE}" > log; cat log'
        assert [shell(home, command) for _ in range(3)] == [f"{word}\n{word}\nfile\naway\n"] * 3
        servers = servers or processes_named(home, "om-files")
        home.wait_for(lambda: not home.run(["umount", point], check=False).returncode, "the unmount", timeout_s=30)
        assert processes_named(home, "om-files") == servers != []


def test_a_mount_that_does_not_propagate_recalls_the_jobs(home: Node) -> None:
    point = new_directory(home)
    with placed_shell(home) as process:
        home.run(["sh", "-ec", f"mount -t tmpfs none {point}; mount --make-private {point}; mkdir {point}/in"])
        home.run(["sh", "-ec", f"mount -t tmpfs none {point}/in; touch {point}/in/new"])
        home.wait_for(lambda: process.pid not in jobs(home), "the recall")
        assert ask(process, f"ls {point}/in") == "new"
    home.run(["umount", "--lazy", "--recursive", point])


@pytest.mark.parametrize(("target", "then", "status"), [("-- -", ":", "143"), ("", "kill -USR1 $!", "138")])
def test_only_a_signal_to_the_group_reaches_the_children(home: Node, target: str, then: str, status: str) -> None:
    child = "sh -c 'echo started; exec sleep 60'"
    script = f"trap 'echo trapped' TERM; {child} & wait $!; {then}; wait $!; echo $?"
    with home.popen(["setsid", "mosrun", "-2", "sh", "-c", script], user=USER, stdout=PIPE, stderr=PIPE) as process:
        assert read_line(process) == "started"
        home.wait_for(lambda: processes_named(home, "om-children"), "the witness")
        (job,) = jobs(home)
        home.run(["bash", "-c", f"kill {target}{job}"], user=USER)
        assert [read_line(process), read_line(process)] == ["trapped", status]
    home.wait_for(lambda: not processes_named(home, "om-children"), "the end of the witness")


def test_a_signal_of_a_young_job_to_its_own_group_arrives_once(home: Node) -> None:
    command = ["setsid", "--wait", "mosrun", "-2", PYTHON, "-ISc", SIGNALS_ITS_GROUP]
    assert home.run(command, user=USER).stdout.split() == ["True", "1", "1"]


def test_a_client_of_a_fifo_jobserver_stays_away(home: Node) -> None:
    client = shlex.quote(f"exec 3<> tokens; head -c 1 <&3; head -c 1 <&3; echo; printf ab >&3; {WHERE}")
    assert shell(home, f"{JOBSERVER} away {client} 9>&-; echo >&9; head -1 <&9") == "ab\naway\ncab\n"


def test_a_recalled_client_keeps_its_token_and_has_the_fifo(home: Node) -> None:
    client = shlex.quote(f"exec 3<> tokens; head -c 1 <&3; {WHERE}; {RECALL}; head -c 1 <&3; echo; printf ab >&3")
    script = f"{JOBSERVER} away {client} 9>&-; echo >&9; head -1 <&9"
    assert recalled(home, script, "lock a file") == "aaway\nb\ncab\n"


def test_a_lock_is_held_on_the_host_and_comes_home_with_the_job(home: Node) -> None:
    top = new_directory(home)

    def is_free() -> bool:
        return home.run(["flock", "-n", f"{top}/lock", "true"], check=False).returncode == 0

    with placed_shell(home) as process, placed_shell(home) as rival:
        assert ask(process, f"cd {top}; exec 7> lock; flock -n 7 && {WHERE}") == "away"
        assert ask(rival, f"cd {top}; exec 7> lock; flock -n 7 || {{ {WHERE}; }}") == "away"
        for job in (rival, process):
            home.run(["migrate", str(job.pid), "home"])
            assert not is_free()
        assert ask(rival, "flock -n 7 || echo taken") == "taken"
        assert ask(process, f"exec 7>&-; {WHERE}") == "home"
        home.wait_for(is_free, "the release")
    assert shell(home, f'away "flock -n lock true && {WHERE}"; flock -n lock echo free') == "away\nfree\n"


def test_a_job_comes_home_without_its_program_and_directory(home: Node) -> None:
    top = new_directory(home)
    with placed_shell(home) as process:
        other = """exec ./sh -c 'echo ready; while read line; do eval "$line"; done'"""
        assert ask(process, f"mkdir {top}/in; cd {top}/in; cp /bin/sh .; {other}") == "ready"
        assert ask(process, f"rm -r {top}/in; {WHERE}") == "away"
        home.run(["migrate", str(process.pid), "home"])
        links = home.run(["readlink", f"/proc/{process.pid}/exe", f"/proc/{process.pid}/cwd"]).stdout
        assert links == f"{top}/in/sh (deleted)\n{top}/in (deleted)\n"
        assert ask(process, WHERE) == "home"


@pytest.mark.slow
def test_a_precaution_that_cannot_bring_the_job_home_lets_the_call_run(home: Node) -> None:
    shares = f"{PYTHON} -IS -c \"import mmap; mmap.mmap(-1, 4096); print('made')\""
    with barring(home.path_of("/tmp")), placed_shell(home) as process:
        assert ask(process, f"bash -c '{BAR_RESTORE_IN_PLACE}; \"$@\"; :' - {shares}") == "made"
        assert ask(process, WHERE) == "away"


def test_a_named_connection_is_relayed_until_the_job_asks_for_its_address(home: Node) -> None:
    asks = f"{PYTHON} -IS -c 'import socket; print(socket.socket(fileno=0).getpeername())'"
    program = (
        "import socket, subprocess\n"
        "server, theirs = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)\n"
        "server.bind('name'); server.listen(); theirs.connect('name'); ours, _ = server.accept()\n"
        f"command = ['mosrun', '-2', 'sh', '-c', {f'read a; echo $a; {WHERE}; {asks}'!r}]\n"
        "job = subprocess.Popen(command, stdin=theirs, stdout=theirs)\n"
        "theirs.close(); ours.send(b'hello\\n')\n"
        "print(ours.makefile().read(), job.wait())"
    )
    output = recalled(home, shlex.join([PYTHON, "-c", program]), "ask for the address of a socket")
    assert output == "hello\naway\nname\n 0\n"


def test_a_job_comes_home_to_ask_for_the_holder_of_a_lock(home: Node) -> None:
    asks = "print(struct.unpack('hhqqi4x', fcntl.fcntl(open('f'), fcntl.F_GETLK, struct.pack('h30x', 1)))[4])"
    holds = "fcntl.lockf(f := open('f', 'w'), fcntl.LOCK_EX); print(os.getpid(), flush=True); os.system(sys.argv[1])"
    job = shlex.join(["sh", "-c", '"$@"; exit', "sh", "mosrun", "-2", PYTHON, "-ISc", f"import fcntl, struct; {asks}"])
    script = shlex.join([PYTHON, "-ISc", f"import fcntl, os, sys; {holds}", job])
    holder, named = recalled(home, script, "ask which process holds a lock").split()
    assert named == holder


@contextlib.contextmanager
def locking_job(home: Node, size: int) -> Iterator[tuple[NodeProcess, Callable[[], str]]]:
    """A placed Python in whose directory `f` has `size` bytes, and a function that names the holder of its lock."""
    top = new_directory(home)
    home.run(["truncate", f"--size={size}", f"{top}/f"], user=USER)
    argv = ["mosrun", "-2", PYTHON, "-ISuc", EVALUATES]
    with home.popen(argv, user=USER, directory=top, stdin=PIPE, stdout=PIPE) as job:
        assert ask(job, "len([open('f').close() for _ in range(3)])") == "3"  # an open lease, if the file can have one
        assert job.pid in jobs(home)
        yield job, lambda: home.run([PYTHON, "-ISc", NAMES_HOLDER, f"{top}/f"]).stdout.strip()


@pytest.mark.parametrize(("size", "mode", "kind"), [(12288, "r", "LOCK_SH"), (5, "r+", "LOCK_EX")])
def test_a_record_lock_needs_no_recall_and_comes_home(home: Node, size: int, mode: str, kind: str) -> None:
    with locking_job(home, size) as (job, holder):
        lock = f"fcntl.lockf(file := open('f', '{mode}'), fcntl.{kind})"
        for release in ("fcntl.lockf(file, fcntl.LOCK_UN)", "os.close(os.dup(file.fileno()))", "open('f').close()"):
            assert (ask(job, lock), holder()) == ("None", str(job.pid))
            assert (ask(job, release), holder()) == ("None", "0")
            assert ask(job, "file.close()") == "None"
        assert ask(job, f"{lock} or file.seek(2)") == "2"
        assert job.pid in jobs(home)
        home.run(["migrate", str(job.pid), "home"])
        assert (ask(job, "os.lseek(file.fileno(), 0, os.SEEK_CUR)"), holder()) == ("2", str(job.pid))
        assert (ask(job, "file.close()"), holder()) == ("None", "0")


def test_a_record_lock_under_an_open_lease_is_taken_at_home(home: Node) -> None:
    with locking_job(home, 5) as (job, holder):
        assert (ask(job, "fcntl.lockf(file := open('f'), fcntl.LOCK_SH)"), holder()) == ("None", str(job.pid))
        home.wait_for(lambda: job.pid not in jobs(home), "the recall")


def test_sqlite_reads_on_the_host_and_keeps_a_writer_out(home: Node) -> None:
    with locking_job(home, 0) as (job, _):
        path = ask(job, "os.path.abspath('f')")
        write = [PYTHON, "-c", f"import sqlite3; sqlite3.connect('{path}', 0).executescript(input())"]
        home.run(write, user=USER, data=b"create table t (n); insert into t values (1), (2), (3)")
        assert ask(job, "next(rows := __import__('sqlite3').connect('f').execute('select * from t'))") == "(1,)"
        assert "locked" in home.run(write, user=USER, data=b"delete from t", check=False).stderr
        assert ask(job, "list(rows)") == "[(2,), (3,)]"
        home.run(write, user=USER, data=b"delete from t where n > 1")
        assert ask(job, "list(rows.execute('select * from t'))") == "[(1,)]"
        assert job.pid in jobs(home)


def test_the_recall_of_a_placed_job_leaves_other_runs_free_to_move(home: Node) -> None:
    locks = [PYTHON, "-ISuc", "import fcntl; print(); input(); fcntl.flock(open('f', 'w'), fcntl.LOCK_EX)"]
    with home.popen(locks, user=USER, stdin=PIPE, stdout=PIPE) as other:
        read_line(other)
        recalled(home, f"echo | mosrun -2 {shlex.join(locks)}", "lock a file")
        assert "brought home" not in home.run(["mosctl", "explain", str(other.pid)]).stdout


def test_wide_announces_the_compilers_in_the_users_path(home: Node) -> None:
    directory = run_at_home(home, "cp /bin/true clang; PATH=$PWD:$PATH mosrun --wide pwd").strip()
    assert f"placement.learned program={directory}/clang" in home.log()


def test_a_job_comes_home_to_watch_only_a_pipe_that_others_share(home: Node) -> None:
    program = (
        "import os, select; (watches := select.epoll()).register({0}); os.close({0}); "
        "print(len(watches.poll(0)), 'Seccomp:\\t2' in open('/proc/self/status').read())"
    )
    own, shared = (f"mosrun -2 {shlex.join([PYTHON, '-ISc', program.format(fd)])}" for fd in (0, 2))
    assert shell(home, f"echo | {own}") == "0 True\n"
    assert recalled(home, f"{shared}; exit", "watch with epoll").split()[0] == "1"
