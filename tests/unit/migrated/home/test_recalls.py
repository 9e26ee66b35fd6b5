"""A recalled process stays at home for a while, and its held system call never ends with EINTR."""

import msgspec

from migrated.core.x86 import ERESTARTNOINTR, ERESTARTSYS, WORD, Registers
from migrated.linux.seccomp_notify import EXECVE, MMAP
from migrated.ptrace.process_state import ThreadState
from migrated.ptrace.restart_registers import resumable
from omdiscd.migration.recalls import RecallOrder, Recalls

READ = 0


def test_the_time_at_home_doubles_with_each_recall_up_to_an_hour() -> None:
    recalls, now = Recalls(), 0.0
    for rest_s in (60, 120, 240, 480, 960, 1920, 3600, 3600):
        recalls.note(40, 7, "it was about to create an io_uring", now)
        assert recalls.rest(40, 7, now + rest_s - 1) == "it was brought home and stays for 1 s more"
        now += rest_s
        assert recalls.rest(40, 7, now) == ""
    assert recalls.history(40, 7, now) == ["It was brought home 3600 s ago because it was about to create an io_uring."]


def test_the_name_decides_whether_a_recall_was_for_a_semaphore() -> None:
    recalls = Recalls()
    recalls.note(1, 7, RecallOrder("in any words", 1, "mapping", "/dev/shm/sem.pool"), 0.0)
    recalls.note(3, 7, RecallOrder("it was about to map /old/dev/shm/sem.x", 3, "mapping", "/old/dev/shm/sem.x"), 0.0)
    assert [bool(recalls.rest(pid, 7, 2.0)) for pid in (1, 3)] == [False, True]


def test_a_reused_pid_is_not_kept_at_home() -> None:
    recalls = Recalls()
    recalls.note(40, 7, "it was about to create an io_uring", 0.0)
    assert (recalls.rest(40, 8, 1.0), recalls.history(40, 8, 1.0)) == ("", [])


def test_a_call_that_only_the_filter_made_wait_is_restarted_whatever_signal_comes() -> None:
    def restart_code(call: int) -> int:
        registers = Registers()
        registers.orig_rax, registers.rax = call, WORD + 1 - ERESTARTSYS
        required = dict.fromkeys(field.name for field in msgspec.structs.fields(ThreadState) if field.required)
        thread = ThreadState(**required | {"registers": bytes(registers)})
        return int(WORD + 1 - resumable(thread).rax)

    assert [restart_code(call) for call in (MMAP, EXECVE, READ)] == [ERESTARTNOINTR, ERESTARTNOINTR, ERESTARTSYS]
