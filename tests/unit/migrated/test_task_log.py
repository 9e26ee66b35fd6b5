"""Home's log of a worker's tasks, and the module that repeats them inside the worker."""

import ctypes
import multiprocessing
import os
import runpy

from migrated.core.recovery.task_log import MAILBOX_MARK, QueueTransfer, TaskLog
from moscmd.wide import TOOLS

MAILBOX = 4096


def log_of(*transfers: QueueTransfer) -> TaskLog:
    log = TaskLog()
    assert not log.add(QueueTransfer(MAILBOX, False, 0, b""), 0.0), "the mailbox may not have existed at the point"
    log.begin()
    assert all(log.add(one, 1.0) for one in transfers)
    return log


def test_a_long_task_and_an_old_log_call_for_a_point() -> None:
    log = log_of(task := QueueTransfer(MAILBOX, False, 3, b"task"))
    assert [log.wants_point(now_s, 0.1) for now_s in (1.5, 2.5)] == [False, True]
    assert log.add(task, 61.0)
    assert log.wants_point(61.0, 0.1)
    assert not log.add(task._replace(mailbox=0), 61.0)


def test_a_worker_that_is_recovered_twice_repeats_both_logs_in_order() -> None:
    repeats = runpy.run_path(str(TOOLS / "python/openmosix_queues.py"))["_repeats"]
    assert repeats.mailbox[0] == MAILBOX_MARK
    reader, writer = multiprocessing.Pipe(duplex=False)
    with reader, writer:
        logs = []
        for task in (b"first", b"second"):
            taken, delivered = (MAILBOX, False, reader.fileno(), task), (MAILBOX, True, writer.fileno(), task.upper())
            log = log_of(QueueTransfer(*taken), QueueTransfer(*delivered))
            logs.append(ctypes.create_string_buffer(log.encode(repeats.mailbox[1], os.getpid(), may_differ=True)))
            repeats.mailbox[1] = ctypes.addressof(logs[-1])
        assert [repeats.take(False, reader) for _ in range(3)] == [b"first", b"second", None]
        assert [repeats.take(True, writer) for _ in range(3)] == [b"FIRST", b"SECOND", None]
