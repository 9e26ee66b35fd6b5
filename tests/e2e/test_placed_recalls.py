"""Placed jobs that come home together, and jobs of a make that has a FIFO jobserver or collects their output."""

# ruff: noqa: F811 - the fixtures are imported

from __future__ import annotations

import contextlib
import shlex

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask
from tests.e2e.test_placed_jobs import WHERE, home, jobs, lab, placed_shell, run_at_home, shell  # noqa: F401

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
JOBSERVER = 'mkfifo tokens; exec 9<> tokens; printf abc >&9; export MAKEFLAGS="-j4 --jobserver-auth=fifo:$PWD/tokens"; '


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


def test_a_client_of_a_fifo_jobserver_gets_its_tokens_at_home(home: Node) -> None:
    client = shlex.quote(f"exec 3<> tokens; head -c 1 <&3; echo; printf a >&3; {WHERE}")
    assert run_at_home(home, f"{JOBSERVER} away {client} 9>&-; timeout 5 head -c 3 <&9") == "a\nhome\nbca"


def test_a_compiler_below_a_fifo_jobserver_stays_away(home: Node) -> None:
    assert shell(home, f'{JOBSERVER} echo "int a;" > a.c; away "gcc -c a.c; {WHERE}" 9>&-') == "away\n"


def test_make_collects_the_output_of_jobs_in_temporary_files(home: Node) -> None:
    def make(recipe: str) -> str:
        return f"cat > Makefile <<'END'\nall:\n\t@mosrun -2 sh -c \"{recipe}\"\nEND\nmake -Otarget -j2"

    assert shell(home, make(f"echo first >&2; {WHERE}")) == "first\naway\n"
    assert run_at_home(home, make("echo first; flock lock echo locked >&2; echo last")) == "first\nlocked\nlast\n"
