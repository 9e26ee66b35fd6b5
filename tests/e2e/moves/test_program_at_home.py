"""A program that a body starts shows in its deputy, and has the CPU time that the process has used so far."""

import os
import signal
import threading

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.placed_lab import processes_named, send_signal
from tests.support.tiers import slow

SHELL = os.path.realpath("/bin/sh")
JOB = """\
import os, shutil, subprocess, sys, threading
threading.Thread(target=threading.Event().wait, daemon=True).start()
ANSWERS = ["sh", "-c", 'echo started; while read line; do eval "$line"; done']
print("ready", flush=True)
for line in iter(sys.stdin.readline, ""):
    print(eval(line), flush=True)
"""


def shown(home: Node, pid: int | str) -> tuple[str, bytes]:
    return os.readlink(home.path_of(f"/proc/{pid}/exe")), home.path_of(f"/proc/{pid}/environ").read_bytes()


def become_shell(home: Node, job: NodeProcess) -> None:
    assert ask(job, "os.execve('/bin/sh', ANSWERS, {'NEW': 'x' * 9000})") == "started"
    home.wait_for(lambda: shown(home, job.pid) == (SHELL, b"NEW=" + b"x" * 9000 + b"\0"), "the new program")


@pytest.mark.parametrize("way", [slow(("home",)), (3, "home", 2)])
def test_the_root_shows_its_new_program_and_moves_on(home: Node, way: tuple[int | str, ...]) -> None:
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        migrate(home, job, 2)
        ask(job, "subprocess.call('true')")  # so that it has a proxy child
        become_shell(home, job)
        assert str(job.pid) in home.run(["pidof", SHELL]).stdout.split()
        assert home.path_of(f"/proc/{job.pid}/cmdline").read_bytes().startswith(b"sh\0-c\0echo started")
        for node in way:
            migrate(home, job, node)
            assert ask(job, "echo ${#NEW} $(readlink /proc/$$/exe)") == f"9000 {SHELL}"
        assert ask(job, "exit 7") == ""
        assert job.wait() == 7


def test_who_has_heard_of_a_new_name_finds_it(home: Node) -> None:
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        migrate(home, job, 2)
        for name in ("first", "second", "third"):
            assert ask(job, f"__import__('ctypes').CDLL(None).prctl(15, b'{name}')") == "0"
            assert home.path_of(f"/proc/{job.pid}/comm").read_text() == f"{name}\n"


def test_a_file_of_a_new_program_does_not_overtake_its_name(home: Node) -> None:
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        migrate(home, job, 2)
        flag = f"/tmp/flag-{job.pid}"
        waits = f"print(flush=True), any(iter(lambda: os.path.exists('{flag}'), True))"
        # The same file and environment, so that the deputy need not execute it too.
        environment = "dict(one.split('=', 1) for one in open('/proc/self/environ').read().split('\\0')[:-1])"
        program = f"['new', '-c', 'open(\"{flag}.done\", \"x\"); input()']"
        ask(job, f"{waits}, os.execve(sys.executable, {program}, {environment})")
        (shim,) = processes_named(home, "om-home")
        send_signal(home, shim, signal.SIGSTOP)
        threading.Timer(1.0, send_signal, (home, shim, signal.SIGCONT)).start()
        home.path_of(flag).touch()
        home.wait_for(home.path_of(f"{flag}.done").exists, "the new program's file")
        assert home.path_of(f"/proc/{job.pid}/cmdline").read_bytes().startswith(b"new\0-c\0")


def test_nor_does_a_file_overtake_a_name_that_a_poll_has_reported(home: Node) -> None:
    """A poll can also find a new program before its C library has started."""
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        migrate(home, job, 2)
        flag = f"/tmp/flag-{job.pid}"
        waits = f"print(flush=True), any(iter(lambda: os.path.exists('{flag}'), True))"
        renames = "os.write(os.open('/proc/self/comm', os.O_WRONLY), b'polled'), threading.Event().wait(1.2)"
        ask(job, f"{waits}, {renames}, open('{flag}.done', 'x')")
        (shim,) = processes_named(home, "om-home")
        send_signal(home, shim, signal.SIGSTOP)
        threading.Timer(2.0, send_signal, (home, shim, signal.SIGCONT)).start()
        home.path_of(flag).touch()
        home.wait_for(home.path_of(f"{flag}.done").exists, "the job's file")
        assert home.path_of(f"/proc/{job.pid}/comm").read_text() == "polled\n"


def test_a_child_shows_a_program_of_the_system_and_keeps_none_of_the_user_busy(home: Node) -> None:
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        migrate(home, job, 2)
        path = ask(job, f"shutil.copy('/bin/cat', '/tmp/cat-{job.pid}')")
        ask(job, f"(own := subprocess.Popen('{path}', stdin=-1)).pid")
        child = ask(job, "(child := subprocess.Popen('/bin/cat', stdin=-1, stdout=-1, env={'A': 'b'})).pid")
        home.wait_for(lambda: shown(home, child) == (os.path.realpath("/bin/cat"), b"A=b\0"), "the child's program")
        assert ask(job, f"own.communicate() and shutil.copy('/bin/true', '{path}')") == path
        migrate(home, job, "home")
        assert ask(job, "child.communicate(b'42')[0]") == "b'42'"


def test_a_program_that_starts_away_has_the_cpu_time_of_its_process(home: Node) -> None:
    with start(home, PYTHON, "-c", JOB, user="om") as job:
        ask(job, "all(iter(lambda: sum(os.times()[:2]) < 1.1, False))")
        migrate(home, job, 2)
        told = "import os, time; print(time.process_time(), sum(os.times()[:2]))"
        used_s = ask(job, f"os.execv(sys.executable, [sys.executable, '-c', {told!r}])").split()
        assert list(map(float, used_s)) == pytest.approx([1.4, 1.4], abs=0.4)
