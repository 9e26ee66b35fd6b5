"""A process that meets an instruction which its node lacks goes to a node that has it, and sees only a delay.

All virtual nodes have one processor.  So their daemons announce different ones, and the instruction is an invalid byte
in a mapped file, which the test replaces while the process is on its way.  `make vm-test` has real differences.
"""

import contextlib
import os
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, read_line, start, status_field
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster, stay, wait_for_map
from tests.support.fault_lab import held
from tests.support.placed_lab import PATIENT, is_placed, wait_until_placing
from tests.support.tiers import slow
from tests.support.unequal_processors import start_daemon_that_has

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
RETURN_42 = b"\xb8\x2a\0\0\0\xc3"
VALID, MISSING, TRAP = b"\x90\x90" + RETURN_42, b"\x06\x90" + RETURN_42, b"\x0f\x0b" + RETURN_42
CODE = "/tmp/code"


@pytest.fixture(scope="module")
def nodes(run_label: str) -> Iterator[Cluster]:
    with (
        own_cluster(3, f"{run_label}-processors", start_daemon=False, real_time=True) as made,
        contextlib.ExitStack() as daemons,
    ):
        configure(made.nodes[1], PATIENT)
        for node, features in zip(made.nodes.values(), (["sm3"], ["sm4"], ["sm3", "avx512f"]), strict=True):
            daemons.enter_context(start_daemon_that_has(node, *features))
        for node in made.nodes.values():
            node.wait_for_daemon()
            stay(node)
        wait_for_map(made)
        made.nodes[1].path_of("/tmp/instructions.py").write_bytes((PROGRAMS / "instructions.py").read_bytes())
        yield made
        print(made.logs())


@pytest.fixture
def home(nodes: Cluster) -> Iterator[Node]:
    node = nodes.nodes[1]
    node.path_of(CODE).unlink(missing_ok=True)
    node.path_of(CODE).write_bytes(VALID)
    yield node
    node.wait_for(lambda: not list(node.path_of("/run/openmosix").glob("traced/*")), "the tracers' end")


def job(home: Node, *prefix: str) -> NodeProcess:
    return start(home, *prefix, PYTHON, "/tmp/instructions.py", CODE, user="om")


def set_code(home: Node, code: bytes) -> None:
    before = (path := home.path_of(CODE)).stat()
    with path.open("r+b") as file:
        file.write(code)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def move(home: Node, process: NodeProcess, *route: int | str) -> None:
    for to in route:
        request(home, "migrate", pid=process.pid, to=to)


def where(home: Node, process: NodeProcess) -> int:
    return int(request(home, "where", pid=process.pid)["node"])


def say(process: NodeProcess, word: str) -> None:
    assert process.stdin is not None
    process.stdin.write(f"{word}\n".encode())


def answer_after_move(home: Node, process: NodeProcess, word: str, step: str) -> str:
    """The answer to `word`, whose instruction is valid only once the move has reached `step`."""
    with held(home, step) as reached:
        say(process, word)
        reached()
        set_code(home, VALID)
    return read_line(process)


@pytest.mark.parametrize("word", ["run", slow("thread"), "child"])
def test_an_instruction_that_the_host_lacks_runs_at_home(home: Node, word: str) -> None:
    set_code(home, MISSING)
    with job(home) as process:
        move(home, process, 2)
        assert answer_after_move(home, process, word, "home-captured") == "42"
        home.wait_for(lambda: where(home, process) == 0, "the end of the move")
        explained = " ".join(request(home, "explain", pid=process.pid)["text"])
        assert "It uses an instruction that node 2 cannot run." in explained


@pytest.mark.parametrize("word", ["thread", "child"])
def test_an_instruction_that_home_lacks_runs_on_the_earlier_host(home: Node, word: str) -> None:
    with job(home) as process:
        move(home, process, 2, "home")
        set_code(home, MISSING)
        assert answer_after_move(home, process, word, "home-frozen") == "42"
        assert word == "child" or home.wait_for(lambda: where(home, process) == 2, "the end of the move")


def test_an_instruction_that_no_node_has_raises_sigill(home: Node) -> None:
    set_code(home, MISSING)
    with job(home) as process:
        move(home, process, 2)
        assert ask(process, "run") == ""
        assert process.wait() == -signal.SIGILL


def test_a_process_waits_for_a_node_with_its_instruction_and_takes_signals(nodes: Cluster, home: Node) -> None:
    with job(home) as process:
        move(home, process, 2, "home")
        set_code(home, MISSING)
        nodes.nodes[2].run(["mosctl", "block"])
        try:
            say(process, "run")
            home.wait_for(lambda: "It waits for a move" in str(request(home, "explain", pid=process.pid)), "the reason")
            process.send_signal(signal.SIGTERM)
            assert process.wait() == -signal.SIGTERM
        finally:
            nodes.nodes[2].run(["mosctl", "noblock"])


@pytest.mark.parametrize("route", [(2,), (2, "home")])
def test_the_tracer_does_not_show(home: Node, route: tuple[int | str, ...]) -> None:
    set_code(home, TRAP)
    with job(home) as process:
        move(home, process, *route)
        assert ask(process, "ignored") == "0"
        assert ask(process, "child") == str(-signal.SIGILL)
        process.send_signal(signal.SIGSTOP)
        home.wait_for(lambda: status_field(home, process, "State")[0] in "Tt", "the stop")
        move(home, process, "home", 2, *route[1:])
        # A change of tracer makes a stopped process runnable, until it gets a processor and stops again.
        home.wait_for(lambda: status_field(home, process, "State")[0] in "Tt", "the stop after the moves")
        process.send_signal(signal.SIGCONT)
        assert ask(process, "ping") == "pong"
        assert where(home, process) == (2 if route == (2,) else 0)


def test_a_debugger_works_on_the_host_and_a_new_program_at_home_is_not_traced(home: Node) -> None:
    with job(home) as process:
        move(home, process, 2)
        assert (ask(process, "traced"), where(home, process)) == ("0", 2)
        move(home, process, "home")
        assert status_field(home, process, "TracerPid") != "0"
        assert ask(process, "grep TracerPid /proc/self/status").split() == ["TracerPid:", "0"]


def test_a_program_that_detects_the_processor_starts_at_home(home: Node) -> None:
    with job(home) as process:
        move(home, process, 2)
        assert ask(process, "/bin/echo -march=native") == "-march=native"
        home.wait_for(lambda: "-march=native, and the processors differ" in home.log(), "the end of the recall")


@pytest.mark.slow
def test_only_a_portable_job_moves_to_a_node_with_avx512(home: Node) -> None:
    with job(home) as plain, job(home, "mosrun", "--portable") as portable:
        refusal = home.run(["migrate", str(plain.pid), "3"], check=False).stderr
        assert "node 3 has AVX-512 and node 1 has not" in refusal
        migrate(home, portable, 3)
        assert (ask(portable, "run"), where(home, portable)) == ("42", 3)
        move(home, portable, 2, "home")
        assert ask(portable, "echo $GLIBC_TUNABLES").startswith("glibc.cpu.hwcaps=-AVX512F")
    findings = {one["subject"].split()[1]: one for one in request(home, "doctor")["findings"] if is_processor(one)}
    assert "it lacks sm3; this node lacks sm4" in findings["2"]["text"]
    assert "compilers of this node can be started there" in findings["3"]["text"]


def is_processor(finding: dict[str, str]) -> bool:
    return finding["check"] == "processor" and finding["subject"].startswith("node")


def test_a_placed_program_is_recalled_for_its_instruction(home: Node) -> None:
    set_code(home, MISSING)
    wait_until_placing(home)
    with job(home, "mosrun", "-2") as process:
        assert is_placed(home, process.pid), home.run(["mosctl", "decisions"]).stdout
        assert answer_after_move(home, process, "run", "home-captured") == "42"
        assert ask(process, "ping") == "pong"


@pytest.mark.needs("gcc")
def test_a_compiler_is_placed_on_a_node_with_avx512_without_using_it(home: Node) -> None:
    wrapper = ["-wrapper", "sh,-c,echo $GLIBC_TUNABLES"]
    done = home.run(["mosrun", "-3", "gcc", *wrapper, "-E", "-x", "c", "/dev/null"], user="om")
    assert done.stdout.startswith("glibc.cpu.hwcaps=-AVX512F"), done.stderr


RECALLED_IN_HANDLER = r"""
#define _GNU_SOURCE
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>
static unsigned frame_bytes;
static void handler(int signo, siginfo_t *info, void *context) {
    mlockall(MCL_FUTURE);
    frame_bytes = ((unsigned *)((ucontext_t *)context)->uc_mcontext.fpregs)[120];
}
int main(void) {
    long ymm[4], number = 62, pid = getpid();
    sigaction(SIGUSR1, &(struct sigaction){.sa_sigaction = handler, .sa_flags = SA_SIGINFO}, 0);
    puts("ready"), fflush(stdout), getchar();
    __asm__ volatile("vpcmpeqd %%ymm8, %%ymm8, %%ymm8; syscall; vmovdqu %%ymm8, %0"
                     : "=m"(ymm), "+a"(number) : "D"(pid), "S"(SIGUSR1) : "rcx", "r11", "xmm8", "memory");
    printf("%u %ld\n", frame_bytes, ymm[3]);
}
"""
"""Prints the size of the registers in its handler's frame after a recall, and then the top of one that was set."""


@pytest.mark.needs("gcc")
def test_the_frame_of_a_handler_that_is_recalled_fits_any_processor(home: Node) -> None:
    """Home's kernel would drop the upper halves if the frame were larger than its own.  None with AVX is below 832."""
    home.run(["gcc", "-xc", "-", "-o", "/tmp/in_handler"], data=RECALLED_IN_HANDLER.encode())
    with start(home, "mosrun", "-l", "--portable", "/tmp/in_handler", user="om") as process:
        move(home, process, 3)
        say(process, "")
        assert read_line(process) == "832 -1"
