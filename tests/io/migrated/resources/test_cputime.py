"""CPU time accounts in real processes, without a move.  tests/conformance/programs/usage.py tests them with moves."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from migrated.probe.maps import read_layout
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.resources.cputime.account import read_account, write_account
from migrated.resources.cputime.counters import tree_usage
from migrated.resources.cputime.home_side import HomeCpuTime
from migrated.resources.cputime.hooks import find_account
from migrated.resources.cputime.messages import TotalTime
from migrated.resources.cputime.times import Account, Times
from migrated.wire.messages import BodyEnded
from tests.support.capabilities import require

pytestmark = pytest.mark.root

Process = subprocess.Popen[str]
HOUR_NS = 3600 * 10**9
ASKER = r"""
#include <stdio.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <time.h>
int main(void) {
    while (getchar() != EOF) {
        struct rusage own;
        struct tms ticks;
        getrusage(RUSAGE_SELF, &own), times(&ticks);
        printf("%ld %ld %ld %ld %d\n", own.ru_utime.tv_sec / 3600, own.ru_stime.tv_sec / 3600,
               clock() / CLOCKS_PER_SEC / 3600, ticks.tms_cutime / 360000, getrusage(RUSAGE_SELF, (void *)8));
        fflush(stdout);
    }
}
"""
ACCOUNT = Account(own=Times(HOUR_NS, 2 * HOUR_NS, 3 * HOUR_NS), children=Times(4 * HOUR_NS))


def start(*command: str | Path) -> Process:
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)


def ask(process: Process, line: str = "") -> str:
    assert process.stdin is not None
    assert process.stdout is not None
    print(line, file=process.stdin, flush=True)
    return process.stdout.readline().strip()


@pytest.fixture(params=["-pie", "-no-pie", "-static", "-static-pie"])
def asker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Process]:
    require("libc.a" if "static" in request.param else "gcc")
    command = ["gcc", request.param, "-xc", "-", "-o", tmp_path / "asker"]
    subprocess.run(command, input=ASKER, text=True, check=True, timeout=60)
    with start(tmp_path / "asker") as process:
        assert ask(process) == "0 0 0 0 -1"
        yield process
    assert process.returncode == 0


def test_a_process_sees_its_account_and_is_hooked_once(asker: Process) -> None:
    layouts = []
    for account, told in ((ACCOUNT, "1 2 3 4 -1"), (Account(), "0 0 0 0 -1")):
        with stopped_transparently(asker.pid) as tracee:
            write_account(tracee, asker.pid, account, may_hook=True)
        assert ask(asker) == told
        assert read_account(asker.pid, asker.pid) == account
        layouts.append(read_layout(asker.pid))
    assert layouts[0] == layouts[1]


def test_a_corrupted_account_is_ignored(asker: Process) -> None:
    with stopped_transparently(asker.pid) as tracee:
        write_account(tracee, asker.pid, ACCOUNT, may_hook=True)
        tracee.write(find_account(read_layout(asker.pid), tracee.read) + 16, b"\xff" * 64)
    assert tree_usage(asker.pid, {})[asker.pid].own.clock_ns < HOUR_NS


@pytest.mark.parametrize(
    ("prefix", "is_carried", "used_ns", "is_told"),
    [
        ("", True, HOUR_NS, True),
        ("", False, HOUR_NS, False),
        ("", True, 10**7, False),
        ("setsid", True, HOUR_NS, False),
        ("setpriv --reuid 1234", True, HOUR_NS, False),
    ],
    ids=["its shell", "switched off", "a trifle", "another session", "another user"],
)
def test_which_ancestors_are_credited(
    tmp_path: Path, prefix: str, is_carried: bool, used_ns: int, is_told: bool
) -> None:
    with start("bash") as shell:
        child = int(ask(shell, f"{prefix} sh -c 'echo $$; exec sleep 100' &"))
        ended = BodyEnded("exit", 0, {})
        ended.add(TotalTime(Times(used_ns)))
        with HomeCpuTime(Mock(pid=child, work_dir=tmp_path / "own", carries_cpu_time=is_carried)).ending(ended):
            assert read_account(shell.pid, shell.pid) is None  # not before the end is journaled
        assert (read_account(shell.pid, shell.pid) is not None) == is_told
        said, _ = shell.communicate("times; kill $!; wait; times", timeout=60)
    before, after = (int(line.partition("m")[0]) for line in said.splitlines()[1::2])
    assert (before, after >= 59) == (0, is_told)
    assert read_account(os.getpid(), os.getpid()) is None
