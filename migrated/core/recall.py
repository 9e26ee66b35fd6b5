"""Why a process is recalled to its home node, and what happens if it cannot return.  Pure."""

import enum
import errno
from typing import Final, NamedTuple

from omprotocol.reason import Reason


class Cause(enum.StrEnum):
    """The cause of a recall.  The values are part of the shim protocol."""

    MAPPING = "mapping"
    MAPPED = "mapped"
    SYSTEM_V = "system-v"
    MESSAGE_QUEUE = "message-queue"
    IO_URING = "io-uring"
    AMX = "amx"
    PROGRAM_32_BIT = "32-bit"
    COMMAND = "command"
    HPC_TREE = "hpc"
    CLUSTER_FILES = "mfs"
    SYSTEM_CALL = "system-call"
    NAMESPACE = "namespace"
    SECCOMP = "seccomp"
    DESCRIPTOR = "descriptor"
    PRECAUTION = "precaution"
    """The call works on the host, but might prevent a later return."""
    MOUNTS = "mounts"
    """No call waits."""
    WORKERS = "workers"
    """Of a placed job only.  No call waits."""
    NO_PID = "no-pid"
    """A child has got another PID than its deputy.  No call waits."""
    ORPHANS = "orphans"
    """The tree has a lasting orphan, or only orphans.  No call waits, but the deputy of a root that has ended does."""
    EXECUTED = "executed"
    """No call of the tree waits, but an exec at home does."""
    MEMORY = "memory"
    """No call waits, but the tree is frozen."""
    INSTRUCTION = "instruction"
    """The name is the address of the instruction."""
    NATIVE = "native"
    """The name is the argument of the new program."""
    SHARED_WATCH = "shared-watch"
    """The name is the number of a relay, for home to judge."""
    RECORD_LOCK = "record-lock"
    """The process stays away if its deputy can take the lock."""
    DATABASE = "database"
    """The process stays away if no other has the database open."""
    SHARED_MEMORY = "shared-memory"
    """The name is the label of the dormant memory."""
    NEXT_COMMAND = "next-command"
    """Only for a process in `Hints.launchers`, whose command is the name."""


RUNS_AWAY: Final = 0
ENDS_JOB: Final = -1


class RecallRule(NamedTuple):
    """How one cause of a recall is handled.

    `text`: the explanation for the user; {name} is the file, command or action.  `error`: what happens if the process
    cannot come home: ENDS_JOB, RUNS_AWAY, or an errno that the callers of this system call expect.  `is_retried`:
    whether the process first waits for further attempts.  `is_optional`: it waits less.
    """

    text: str
    error: int = ENDS_JOB
    is_retried: bool = True
    is_optional: bool = False


RULES: Final = {
    Cause.MAPPING: RecallRule("it was about to map {name}, which another process uses"),
    Cause.MAPPED: RecallRule("another process opened {name}, which it has mapped shared"),
    Cause.SYSTEM_V: RecallRule("it was about to use a System V object"),
    Cause.MESSAGE_QUEUE: RecallRule("it was about to use the name of a POSIX message queue"),
    Cause.IO_URING: RecallRule("it was about to create an io_uring", errno.ENOSYS, is_optional=True),
    Cause.AMX: RecallRule("it was about to enable the processor's AMX tiles", errno.EOPNOTSUPP),
    Cause.PROGRAM_32_BIT: RecallRule("it was about to start the 32-bit program {name}", RUNS_AWAY, False),
    Cause.COMMAND: RecallRule("it started the openMosix command {name}", errno.EREMOTE, False),
    Cause.HPC_TREE: RecallRule("it was about to use the hpc tree"),
    Cause.CLUSTER_FILES: RecallRule("it was about to use /mfs, which its host cannot provide"),
    Cause.SYSTEM_CALL: RecallRule("it was about to {name}"),
    Cause.NAMESPACE: RecallRule("it was about to {name}"),
    Cause.SECCOMP: RecallRule("it was about to use a seccomp filter", RUNS_AWAY, is_optional=True),
    Cause.DESCRIPTOR: RecallRule("it was about to pass a descriptor to a process at home"),
    Cause.PRECAUTION: RecallRule("it was about to {name}", RUNS_AWAY, is_optional=True),
    Cause.MOUNTS: RecallRule("a mount or unmount at home has not reached its file server", RUNS_AWAY),
    Cause.WORKERS: RecallRule("it ran several busy processes at once", RUNS_AWAY, is_optional=True),
    Cause.NO_PID: RecallRule("one of its children had no PID at home", RUNS_AWAY),
    Cause.ORPHANS: RecallRule("it had left processes running in the background", RUNS_AWAY, is_optional=True),
    Cause.EXECUTED: RecallRule("another process executed {name}, which it had written", RUNS_AWAY, is_optional=True),
    Cause.MEMORY: RecallRule("its host was running out of memory", RUNS_AWAY),
    Cause.INSTRUCTION: RecallRule("it met an instruction that its host lacks"),
    Cause.NATIVE: RecallRule("it started a program with {name}, and the processors differ"),
    Cause.RECORD_LOCK: RecallRule("it was about to {name}", RUNS_AWAY, is_optional=True),
    Cause.DATABASE: RecallRule("it was about to {name}, which another process has open", RUNS_AWAY, is_optional=True),
    Cause.SHARED_MEMORY: RecallRule("it was about to use {name}"),
    Cause.NEXT_COMMAND: RecallRule("{name}, which had left with its children, was about to start another", RUNS_AWAY),
    Cause.SHARED_WATCH: RecallRule(
        "it was about to watch with epoll a descriptor that a process at home shares", RUNS_AWAY, is_optional=True
    ),
}


def placed_reason(cause: Cause, name: str) -> Reason:
    """Why a placed job is recalled.  For a mapping, it comes home even if no other process uses the file."""
    if cause is Cause.MAPPING:
        cause, name = Cause.SYSTEM_CALL, f"map {name} shared"
    return Reason(RULES[cause].text.format(name=name), cause.value, {"name": name})
