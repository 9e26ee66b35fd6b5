"""A SIGSTOP or SIGCONT at any step of a dump has the effect that it would have had without the dump."""

# ruff: noqa: F811 - the fixture is imported

import contextlib
import itertools
import os
import signal
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from migrated.core.x86 import WORD
from migrated.criu.dump import run_dump
from migrated.criu.error import CriuError
from migrated.criu.locate import CriuInstallation
from migrated.linux.libc import libc
from migrated.probe.status import state_of
from migrated.ptrace.parasite_pages import remove_parasites
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.short_transfers import repair_threads, thaw_and_resume
from migrated.ptrace.tracee import ALL_SIGNALS
from tests.io.migrated.criu.test_dump import guest, request  # noqa: F401
from tests.support.guest_lab import LIMIT_S, Guest

pytestmark = [pytest.mark.root, pytest.mark.criu, pytest.mark.needs("gcc")]
PTRACE_CONT = 7
SENDER = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>
enum { CONT = 7, SYSCALL = 24 };
long ptrace(int request, pid_t tid, void *address, void *data) {
    static int step;
    if ((request == CONT || request == SYSCALL) && step++ == atoi(getenv("STEP"))) {
        kill(tid, atoi(getenv("SIGNAL")));
        close(creat(getenv("SENT"), 0600));
    }
    return ((long (*)(int, pid_t, void *, void *))dlsym(RTLD_NEXT, "ptrace"))(request, tid, address, data);
}
"""
"""A library for CRIU.  It sends the signal just before CRIU resumes a thread for the STEPth time."""


@pytest.mark.parametrize("signo", [signal.SIGSTOP, signal.SIGCONT])
def test_a_signal_at_each_step(
    guest: Guest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, signo: int
) -> None:
    library, sent, usual = tmp_path / "sender.so", tmp_path / "sent", CriuInstallation.environment
    subprocess.run(["gcc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SENDER, text=True, check=True)
    added = {"LD_PRELOAD": str(library), "SIGNAL": str(int(signo)), "SENT": str(sent)}
    monkeypatch.setattr(CriuInstallation, "environment", lambda self: usual(self) | added)
    descriptors = guest.ask("os.listdir('/proc/self/fd')")
    for step in itertools.count():
        added["STEP"] = str(step)
        guest.freeze()
        with contextlib.suppress(CriuError):
            run_dump(request(guest, tmp_path / f"images-{step}"))
        thaw_and_resume([guest.pid], SimpleNamespace(thaw=guest.cgroup.thaw, refreeze=guest.cgroup.hold))
        remove_parasites([guest.pid])
        assert "criu.parasite_left" not in caplog.text, step
        if not sent.exists():
            break
        sent.unlink()
        if signo == signal.SIGSTOP:
            deadline = time.monotonic() + LIMIT_S
            while (state := state_of(guest.pid)) != "T":
                assert state != "Z", f"it has died of step {step}"
                assert time.monotonic() < deadline, f"the signal of step {step} is lost"
                time.sleep(0.005)
            os.kill(guest.pid, signal.SIGCONT)
        assert guest.ask("sane(), os.listdir('/proc/self/fd')") == (True, descriptors), step
        assert "CRIUMFD" not in Path(f"/proc/{guest.pid}/maps").read_text(), step
    assert step > 10


@pytest.mark.parametrize("is_own", [False, True])
def test_a_pending_trap_is_delivered_only_if_it_is_the_programs(guest: Guest, is_own: bool) -> None:
    """The thread is left as CRIU leaves it if a SIGCONT follows the `int3` of its code at once."""
    guest.ask("globals().update(code=mmap.mmap(-1, 8, mmap.MAP_PRIVATE, 7)) or code.write(b'\\x90\\xcc')")
    address = guest.ask("(ctypes := __import__('ctypes')).addressof(ctypes.c_char.from_buffer(code))")
    main, *others = seize_all(guest.pid)
    main.prepare()
    (registers := main.registers()).rip, registers.orig_rax = address, WORD
    main.set_registers(registers)
    assert not libc.ptrace(PTRACE_CONT, guest.pid, 0, 0)
    assert os.WSTOPSIG(os.waitpid(guest.pid, 0)[1]) == signal.SIGTRAP
    main.set_mask(ALL_SIGNALS)
    main.interrupt()
    assert not libc.ptrace(PTRACE_CONT, guest.pid, 0, signal.SIGTRAP)  # it is blocked, and so queued again
    main.wait_stopped()
    main.set_mask(main.saved_mask) if is_own else main.put_back()
    repair_threads(guest.pid, [main])
    assert len(main.pending(shared=False)) == is_own
    release_all([main, *others])
    assert is_own or guest.ask("sane()")
