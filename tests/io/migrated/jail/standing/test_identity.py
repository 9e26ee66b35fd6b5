"""Files have their numbers of home for the jobs of a standing jail."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from migrated.jail.needs import JailNeeds
from migrated.jail.standing.terminal import JobTerminal
from migrated.linux.seccomp_notify import STATS
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.patcher.library import library_code
from migrated.probe.maps import read_layout
from migrated.relay.threaded_syscalls import CallThreads
from migrated.resources.identity import call_hooks
from migrated.resources.identity.call_sites import hooked_sites
from migrated.resources.identity.identities import describe_home
from migrated.resources.identity.placed import JobIdentity, PlacedIdentity
from migrated.wire.messages import Prepare
from tests.support.standing_lab import OWNER, Standing


@pytest.fixture
def standing() -> Iterator[Standing]:
    built = Standing(ServerConfig(ServerMode.BODY))
    yield built
    built.close()


@pytest.mark.root
@pytest.mark.fuse
def test_each_job_sees_the_numbers_of_home(standing: Standing) -> None:
    script = "stat -c '%n %d %i' / /etc/passwd /dev/shm /dev/null /proc /sys /dev/pts" + " /" * 50
    at_home = subprocess.check_output(script, shell=True, text=True)
    identity, terminal = PlacedIdentity(describe_home(standing.directory), standing.jail), JobTerminal(0, OWNER.uid)
    threads = CallThreads()
    with open(terminal.master, "rb"), open(terminal.slave, "rb"):
        jobs = [
            standing.start(standing.describe("/bin/sh", "-c", script), True, terminal=one) for one in (None, terminal)
        ]
        terminal.close()
        for job in jobs:
            guest: Any = SimpleNamespace(jail=job.placed, relays=SimpleNamespace(ordered_links=set))
            arrival: Any = SimpleNamespace(prepare=Prepare({}, []), needs=JailNeeds())
            job.intercept = JobIdentity(guest, arrival, identity, threads).intercept
            assert job.go().output() == at_home
            assert sum(call.number in STATS for call in job.calls) < 20  # those of the two loaders
    threads.close()


@pytest.mark.parametrize("starts", [(-0x1E_0000, -0x3_0000), (-0x4000_0000, 0x5000), (0x3000, 0x7000_0000)])
def test_relocated_hooks_equal_assembled_ones(starts: tuple[int, int]) -> None:
    excerpts = [hooked_sites(code, ctypes.string_at) for code in library_code(read_layout(os.getpid()))]
    parts = tuple(zip(starts, excerpts, strict=True))
    assert all(excerpts)
    assert call_hooks._plan(parts) == call_hooks._assemble(parts)


def test_the_hooks_for_the_usual_library_are_assembled_in_advance() -> None:
    call_hooks.plan_for_own_library()
    assembled = call_hooks._relocatable.cache_info().misses
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as cat:
        assert cat.stdin is not None
        assert cat.stdout is not None
        cat.stdin.write(b"x")
        assert cat.stdout.read(1) == b"x"  # its library is loaded
        with open(f"/proc/{cat.pid}/mem", "rb", buffering=0) as memory:
            found = [
                (code.start % 2**30, hooked_sites(code, lambda at, size: os.pread(memory.fileno(), size, at)))
                for code in library_code(read_layout(cat.pid))
            ]
    trampolines, _ = call_hooks._plan(tuple(found))
    assert trampolines
    assert call_hooks._relocatable.cache_info().misses == assembled
