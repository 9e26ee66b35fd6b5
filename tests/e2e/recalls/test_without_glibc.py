"""A program with musl, or one that makes its own system calls, finds in /proc what it finds at home."""

import subprocess
from contextlib import closing

import pytest

from omlab.process import PIPE
from omprotocol.errors import MosixError
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, read_line, start
from tests.e2e.recalls.test_recall import where, why_it_came
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
IN_GO = 'package main\nimport "os"\nfunc main() { os.Stdout.WriteString("ready\\n"); os.Stdin.Read(make([]byte, 1)) }\n'


def built(home, *command):
    name = "/tmp/lock-owner" + "".join(command)
    if not home.path_of(name).exists():
        subprocess.run([*command, "-o", home.path_of(name), PROGRAMS / "lock_owner.c"], check=True)
    return name


@pytest.mark.needs("musl-gcc")
@pytest.mark.parametrize(
    ("options", "question"),
    [
        ("", "open /proc/{other}/comm"),
        ("", "openat /proc/{other}/comm"),
        slow("", "list /proc"),
        slow("-static", "open /proc/{other}/comm"),
        ("-static -DLARGE", "stat /proc/{other}"),
        slow("", "chown /proc/{other}/comm"),
        slow("-static -DLARGE", "chown /proc/{other}/comm"),
        slow("-static -DLARGE", "access /proc/{other}"),
    ],
)
def test_a_program_with_musl_finds_the_processes_of_home(home, options, question):
    program = built(home, "musl-gcc", *options.split())
    with start(home, program, user="om") as other, start(home, program, user="om") as process:
        question = question.format(other=other.pid)
        expected = ask(process, question)
        migrate(home, process, 2)
        assert (ask(process, question), expected[-1]) == (expected, ".")
        assert "because it was about to use /proc" in why_it_came(home, process)


@pytest.mark.needs("musl-gcc")
def test_a_program_with_musl_keeps_its_start_time_and_stays_away(home):
    def answers():
        texts = (ask(process, f"open /proc/{name}") for name in ("thread-self/mounts", "4000000/comm"))
        return ask(process, "open /proc/self/stat").split()[21], *texts

    with start(home, built(home, "musl-gcc"), user="om") as process:
        expected = answers()
        migrate(home, process, 2)
        assert (answers(), where(home, process)) == (expected, 2)


def large_pie(home):
    return built(home, "gcc", "-static-pie", "-DLARGE")


def pie_of_go(home):
    (source := home.path_of("/tmp/pie.go")).write_text(IN_GO)
    options = ["-buildmode=pie", "-ldflags=-s -linkmode=external -extldflags=-static-pie"]
    subprocess.run(["go", "build", *options, "-o", source.with_suffix(""), source], check=True)
    return "/tmp/pie"


@pytest.mark.needs("libc.a")
@pytest.mark.parametrize(
    "build", [large_pie, pytest.param(pie_of_go, marks=[pytest.mark.slow, pytest.mark.needs("go")])]
)
def test_a_static_pie_without_hooks_runs_only_at_home(home, build):
    program = build(home)
    with start(home, program, user="om") as process, pytest.raises(MosixError, match="it is a static PIE"):
        migrate(home, process, 2)
    with start(home, "sh", "-c", f"echo ready; read line; exec {program}", user="om") as shell:
        migrate(home, shell, 2)
        assert ask(shell, "go on") == "ready"
        assert "because it was about to start a static PIE" in why_it_came(home, shell)


def go_with_glibc(home):
    (source := home.path_of("/tmp/dynamic.go")).write_text(IN_GO)
    build = ["env", "CGO_ENABLED=1", "CC=gcc", "go", "build", "-ldflags=-linkmode=external"]
    subprocess.run([*build, "-o", source.with_suffix(""), source], check=True)
    return "/tmp/dynamic"


@pytest.mark.needs("libc.a")
@pytest.mark.parametrize(
    "build",
    [
        pytest.param(lambda home: built(home, "gcc", "-static"), id="static"),
        pytest.param(go_with_glibc, marks=[pytest.mark.slow, pytest.mark.needs("go")]),
    ],
)
def test_a_program_without_hooks_stays_while_it_polls_an_input(home, build):
    watches = "(polls := select.epoll()).register(0); os.set_inheritable(polls.fileno(), True)"
    code = f"import os, select, sys; {watches}; os.execv(sys.argv[1], sys.argv[1:])"
    with (
        start(home, PYTHON, "-c", code, build(home), user="om") as process,
        pytest.raises(MosixError, match="it polls the input at descriptor 0"),
    ):
        migrate(home, process, 2)


@pytest.mark.needs("libc.a")
def test_so_does_its_parent_which_could_pass_that_input_on(home):
    child = "(child := subprocess.Popen(sys.argv[1], stdin=-1, stdout=-1)).stdout.readline()"
    code = f"import os, subprocess, sys; {child}; os.set_blocking(0, False); print('ready', flush=True); child.wait()"
    with start(home, PYTHON, "-c", code, built(home, "gcc", "-static"), user="om") as process:
        try:
            with pytest.raises(MosixError, match="it polls the input at descriptor 0"):
                migrate(home, process, 2)
        finally:
            process.kill()


@pytest.mark.needs("libc.a")
def test_a_small_static_pie_moves(home):
    with start(home, built(home, "gcc", "-static-pie"), user="om") as process:
        migrate(home, process, 2)
        assert (ask(process, "stat /tmp"), where(home, process)) == (".", 2)


@pytest.mark.parametrize("how", ["placed", "moved"])
@pytest.mark.parametrize(
    ("options", "input_and_errors", "place"),
    [
        ([], "</dev/null 2>&1", "away"),
        ([], "</dev/null", "home"),
        ([], "2>&1", "home"),
        (["-DSOCKET"], "</dev/null 2>&1", "home"),
    ],
    ids=["one output", "two outputs", "an input", "a socket"],
)
def test_a_new_program_without_a_c_library_comes_home_for_what_has_an_order(
    home, how, options, input_and_errors, place
):
    source, program = PROGRAMS / "without_library.c", "/tmp/without-library" + "".join(options)
    subprocess.run(["gcc", "-static", "-nostdlib", *options, "-o", home.path_of(program), source], check=True)
    starts = "exec mosrun -2" if how == "placed" else "until [ -e /tmp/moved-$$ ]; do :; done;"
    script = f"exec {input_and_errors}; echo ready; {starts} {program}"
    with closing(home.popen(["sh", "-c", script], user="om", stdin=PIPE, stdout=PIPE, stderr=PIPE)) as job:
        assert job.stdout.readline() == b"ready\n"
        if how == "moved":
            migrate(home, job, 2)
            home.path_of(f"/tmp/moved-{job.pid}").touch()
        assert job.stdout.readline().decode() == f"{place}\n"


SAYS_PLACE = r"""
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
int main(int count, char **words) {
    char status[4096] = "";
    if (count > 1) socket(AF_INET, SOCK_STREAM, 0);
    fread(status, 1, sizeof status - 1, fopen("/proc/self/status", "r"));
    return puts(strstr(status, "Seccomp:\t2") ? "away" : "home") < 0;
}
"""
STARTS_AWAY = """
import os, socket, sys
os.dup2(os.open("/dev/null", 0), 0), print("ready", flush=True)
while not os.path.exists(f"/tmp/moved-{os.getpid()}"):
    pass
if sys.argv[2] == "inherited":
    (listener := socket.create_server(("127.0.0.1", 0))).set_inheritable(True)
os.execv(sys.argv[1], sys.argv[1 : 2 + (sys.argv[2] == "own")])
"""


@pytest.mark.needs("musl-gcc")
@pytest.mark.needs("libc.a")
@pytest.mark.parametrize(
    ("compiler", "socket", "place"),
    [
        ("musl-gcc", "none", "away"),
        ("musl-gcc", "own", "home"),
        ("musl-gcc", "inherited", "home"),
        ("gcc -static-pie", "own", "home"),
        ("gcc", "own", "away"),
        ("gcc", "inherited", "away"),
    ],
)
def test_a_new_program_without_hooks_comes_home_for_a_socket(home, compiler, socket, place):
    program = "/tmp/says-place-" + compiler.replace(" ", "")
    command = [*compiler.split(), "-xc", "-", "-o", home.path_of(program)]
    subprocess.run(command, input=SAYS_PLACE.encode(), check=True)
    with start(home, PYTHON, "-c", STARTS_AWAY, program, socket, user="om") as job:
        migrate(home, job, 2)
        home.path_of(f"/tmp/moved-{job.pid}").touch()
        assert read_line(job) == place
