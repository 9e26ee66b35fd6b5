"""Jobs in a standing jail, with real namespaces and a real MFS."""

import os
import resource
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest

from migrated.catch.description import FileVersion, JobOwner
from migrated.core.recall import Cause
from migrated.core.syscall_rules import Recall, Works, decide
from migrated.deputy.core_dump import writes_core_to_cwd
from migrated.jail.interface import TreeJail
from migrated.jail.messages import (
    DeliverSignal,
    GroupSignaled,
    JailReady,
    KillBody,
    LeaveParent,
    NeverRan,
    QueueSignal,
    RequestRefused,
    RootContinued,
    RootExited,
    RootKilled,
    RootStopped,
    SetForeground,
    TrackedOffsets,
)
from migrated.jail.standing.standing_jail import StandingJail, StandingJailSpec
from migrated.jail.standing.syscalls import childless_entry_for, placed_entry_for
from migrated.jail.standing.terminal import JobTerminal
from migrated.linux import guest_cgroup
from migrated.linux.cgroup_limits import JobLimits
from migrated.linux.cgroups import find_groups, groups_of
from migrated.linux.poll import readable
from migrated.linux.procfs import status_fields
from migrated.linux.syscalls import user_siginfo
from migrated.probe.sched_attributes import Attributes
from omprotocol import linux_calls
from omprotocol.errors import MosixError
from tests.support import interpreter
from tests.support.standing_lab import AHEAD_S, CHILDREN, LIMIT_S, OWNER, Job, Standing, descriptor, own_limits

pytestmark = [pytest.mark.root, pytest.mark.fuse]
PYTHON = os.path.realpath(interpreter.PYTHON)
IDS = "read pid _ _ ppid pgid sid _ </proc/self/stat; echo $pid $ppid $pgid $sid"


@pytest.fixture(scope="module")
def shared() -> Iterator[Standing]:
    standing = Standing()
    yield standing
    standing.close()


@pytest.fixture
def standing(shared: Standing) -> Iterator[Standing]:
    yield shared
    shared.end_jobs()


def until(condition: Callable[[], object]) -> None:
    end_s = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.005)


def python(standing: Standing, source: str, **changes: Any) -> Job:
    return standing.start(standing.describe(PYTHON, "-IS", "-uc", source, **changes)).go()


@pytest.mark.parametrize(
    "ids",
    [
        (503, 502, 501, 500),
        (503, 502, 502, 500),
        (503, 502, 503, 500),
        (503, 502, 500, 500),
        (503, 500, 500, 500),
        (503, 500, 501, 500),
        (503, 502, 503, 503),
        (503, 1, 503, 503),
        (503, 1, 501, 500),
        (503, 1, 1, 1),
        (503, 502, 1, 1),
        (503, 502, 502, 0),
        (503, 502, 0, 0),
    ],
    ids=str,
)
def test_a_job_has_the_ids_of_home(standing: Standing, ids: tuple[int, ...]) -> None:
    job = standing.shell(f"{IDS}; exit 7", **dict(zip(("pid", "ppid", "pgid", "sid"), ids, strict=True)))
    assert tuple(map(int, job.output().split())) == ids
    assert job.event() == RootExited(7, others=[], offsets=ANY, user_s=ANY, system_s=ANY)


def test_jobs_whose_group_is_outside_share_none(standing: Standing) -> None:
    first, second = (standing.shell("exec sleep 60", pgid=0, sid=0).placed for _ in range(2))
    assert os.getpgid(first.body) != os.getpgid(second.body)


def test_a_job_has_the_state_of_home(standing: Standing) -> None:
    limits = own_limits()
    limits[resource.RLIMIT_NOFILE] = 77, 99
    attributes = Attributes(policy=os.SCHED_BATCH, oom_score_adj=300, personality=0x40000)
    job = standing.start(
        standing.describe(
            "/bin/sleep",
            "60",
            environment=[b"A=1", b"", b"B=" + bytes(100_000).replace(b"\0", b"x")] * 4,
            umask=0o27,
            nice=5,
            blocked_signals=1 << 9 | 1 << 40,
            ignored_signals=1,
            rlimits=limits,
            no_new_privileges=True,
            attributes=attributes,
        ),
    ).go()
    proc = Path(f"/proc/{job.placed.body}")
    until(lambda: (proc / "cmdline").read_bytes() == b"/bin/sleep\x0060\0")
    wanted = {
        "Uid": "1000 1000 1000 1000",
        "Gid": "1001 1001 1001 1001",
        "Groups": "44 1001",
        "Umask": "0027",
        "SigBlk": "0000010000000200",
        "SigIgn": "0000000000000001",
        "CapPrm": "0000000000000000",
        "NoNewPrivs": "1",
        "Seccomp": "2",
    }
    status = status_fields(job.placed.body)
    assert {name: " ".join(status[name].split()) for name in wanted} == wanted
    assert len((proc / "environ").read_bytes()) == 4 * 100_008
    assert "77 99 files" in " ".join((proc / "limits").read_text().split())
    assert (os.getpriority(os.PRIO_PROCESS, job.placed.body), os.sched_getscheduler(job.placed.body)) == (5, 3)
    assert [(proc / name).read_text() for name in ("oom_score_adj", "personality")] == ["300\n", "00040000\n"]
    assert os.readlink(proc / "cwd") == str(standing.directory)


def test_a_job_is_confined_like_a_guest(standing: Standing) -> None:
    standing.shell("exec sleep 60", pid=6000)
    job = standing.shell(
        "uname -n; cut -d. -f1 /proc/uptime; echo /proc/[0-9]*; echo /sys/class/net/*; echo /dev/.om/*; ls /proc/$$/fd;"
        "grep -v nosuid /proc/mounts; sh -c 'echo $$'"
    )
    name, uptime_s, *rest, child = job.output().splitlines()
    assert name == "homenode"
    assert int(uptime_s) - time.clock_gettime(time.CLOCK_BOOTTIME) == pytest.approx(AHEAD_S, abs=LIMIT_S)
    assert rest == ["/proc/1 /proc/5000 /proc/5002 /proc/5003", "/sys/class/net/lo", "/dev/.om/*", "0", "1", "2"]
    assert int(child) in CHILDREN


def test_files_are_opened_with_their_flags_and_offsets(standing: Standing) -> None:
    log = standing.directory / "log"
    log.write_text("0123456789")
    os.chown(log, OWNER.uid, OWNER.gid)
    descriptors = [
        descriptor(1, "file", os.O_WRONLY, log, 4),
        descriptor(2, "file", os.O_WRONLY, log, 4),
        descriptor(3, "pipe", os.O_WRONLY | os.O_NONBLOCK),
        descriptor(9, "file", os.O_RDWR | os.O_APPEND, log),
    ]
    script = "printf a; printf b >&2; printf c >&9; grep -h flags /proc/$$/fdinfo/[39] >/dev/fd/3"
    job = standing.shell(script, descriptors=descriptors)
    assert job.output().split() == ["flags:", "04001", "flags:", "0102002"]
    assert job.event().offsets == {"1": 6, "9": 11}
    assert log.read_text() == "0123ab6789c"


@pytest.mark.parametrize("ids", [{}, {"pgid": 5003, "sid": 5003}], ids=["member", "leader"])
def test_a_job_has_its_terminal_and_the_foreground(standing: Standing, ids: dict[str, int]) -> None:
    script = "tty; read _ _ _ _ _ _ _ foreground _ </proc/self/stat; echo $foreground; : </dev/tty; exec sleep 60"
    descriptors = [descriptor(0, "tty", os.O_RDWR), descriptor(1, "pipe"), descriptor(2, "pipe")]
    pgid = ids.get("pgid", 5001)
    start = standing.describe(
        "/bin/sh", "-c", script, descriptors=descriptors, tty_device=1, foreground_pgid=pgid, **ids
    )
    terminal = JobTerminal(3, OWNER.uid)
    with open(terminal.master, "wb", buffering=0) as master, open(terminal.slave, "rb"):
        job = standing.start(start, terminal=terminal).go()
        terminal.close()
        assert [job.line(), job.line()] == ["/dev/pts/3\n", f"{pgid}\n"]
        if not ids:
            job.placed.request(SetForeground(False))
            until(lambda: os.tcgetpgrp(terminal.master) != os.getpgid(job.placed.body))
            job.placed.request(SetForeground(True))
            until(lambda: os.tcgetpgrp(terminal.master) == os.getpgid(job.placed.body))
        until(lambda: status_fields(job.placed.body)["Name"] == "sleep")
        master.write(b"\x03")
        assert job.event() == RootKilled(signal.SIGINT, False, others=ANY, offsets=ANY, user_s=ANY, system_s=ANY)


def test_a_job_does_not_run_before_go(standing: Standing) -> None:
    job = standing.start(standing.describe("/bin/touch", "ran"))
    assert isinstance(job.event(), JailReady)
    with open(linux_calls.pidfd_open(job.placed.init_pid), "rb") as init:
        job.placed.kill()
        assert readable([init.fileno()], LIMIT_S)
    assert not (standing.directory / "ran").exists()


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"program": FileVersion(b"/bin/true", 1, 1)}, "compare the program"),
        ({"path": b"/bin/false"}, "compare the program"),
        ({"script": FileVersion(b"/missing", 1, 1)}, "find the program"),
        ({"directory": b"/missing"}, "working directory"),
        ({"descriptors": [descriptor(0, "file", os.O_RDONLY, "/proc/version")], "duplicates": {}}, "/proc/version"),
        ({"descriptors": [descriptor(0, "file", os.O_RDONLY, "/dev/stdin")], "duplicates": {}}, "symbolic links"),
    ],
)
def test_a_job_that_would_differ_never_runs(standing: Standing, changes: dict[str, Any], why: str) -> None:
    event = standing.start(standing.describe("/bin/true", **changes)).event()
    assert isinstance(event, NeverRan)
    assert why in event.message


def test_a_failed_execve_is_not_an_exit(standing: Standing) -> None:
    job = standing.start(standing.describe("/etc/passwd")).go()
    assert job.event() == NeverRan("execve: Permission denied")
    with pytest.raises(MosixError, match="in time"):
        job.placed.next_event(0.1)


@pytest.mark.parametrize(
    "changes",
    [
        {"pid": 1},
        {"sid": -1},
        {"ppid": CHILDREN[3]},
        {"owner": JobOwner(0, 0)},
        {"arguments": [b"a\0b"]},
        {"arguments": [b""] * 200_000},
        {"environment": [b"x" * (1 << 21)]},
        {"directory": b"relative"},
        {"rlimits": []},
        {"rlimits": [(0, 1 << 64)] * 16},
        {"nice": 1 << 70},
        {"duplicates": {1: 2}},
        {"descriptors": [descriptor(2, "pipe"), descriptor(1, "pipe")]},
        {"descriptors": [descriptor(fd, "pipe") for fd in range(65)]},
        {"descriptors": [descriptor(0, "socket")], "duplicates": {}},
        {"descriptors": [descriptor(0, "tty")], "duplicates": {}},
        {"descriptors": [descriptor(0, "file", os.O_TRUNC, "/dev/null")], "duplicates": {}},
        {"limits": JobLimits(memory_bytes=1 << 30)},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_an_invalid_start_is_refused(standing: Standing, changes: dict[str, Any]) -> None:
    assert standing.shell("echo first").output() == "first\n"
    with pytest.raises(MosixError, match="runs at home"):
        standing.start(standing.describe("/bin/true", **changes))


def test_signals_stops_and_cpu_time_are_reported(standing: Standing) -> None:
    job = python(
        standing,
        "import _signal, time\n"
        "while time.process_time() < 0.1: pass\n"
        "print()\n"
        "for _ in range(2): print(*_signal.sigwaitinfo([10])[:5])\n"
        "time.sleep(60)",
        blocked_signals=1 << 9,
    )
    placed: TreeJail = job.placed
    job.line()
    for code, seen in ((-1, "10 -1 0 42 7\n"), (0, "10 0 0 5002 7\n")):
        placed.request(QueueSignal(user_siginfo(10, code, 42, 7)))
        assert job.line() == seen
    placed.request(DeliverSignal(signal.SIGSTOP, turn=3))
    assert job.event() == RootStopped(signal.SIGSTOP, 3, {})
    placed.request(DeliverSignal(signal.SIGCONT, group=True, turn=4))
    assert {type(job.event()), type(job.event())} == {GroupSignaled, RootContinued}
    placed.request(DeliverSignal(99))
    assert job.event() == RequestRefused("Invalid argument", op="signal")
    placed.request(DeliverSignal(signal.SIGKILL, pid=5002))
    assert [type(job.event()), type(job.event())] == [RequestRefused, TrackedOffsets]
    placed.request(KillBody())
    ended = job.event()
    assert (type(ended), ended.signo) == (RootKilled, signal.SIGKILL)
    assert ended.user_s + ended.system_s >= 0.09


@pytest.mark.parametrize("sid", [5000, 5002])
def test_a_job_outlives_its_parent_and_its_children_outlive_it(standing: Standing, sid: int) -> None:
    script = 'sleep 60 & echo $!; until [ "$ppid" = 1 ]; do read _ _ _ ppid _ </proc/self/stat; done'
    job = standing.shell(script, sid=sid)
    child = int(job.line())
    job.placed.request(LeaveParent())
    assert job.event() == RootExited(0, others=[child], offsets=ANY, user_s=ANY, system_s=ANY)
    assert job.placed.pids() == [job.placed.host_pids()[child]]
    job.placed.request(DeliverSignal(signal.SIGKILL, pid=child))
    until(lambda: not job.placed.pids())


def test_one_job_or_all_can_be_frozen(standing: Standing) -> None:
    first, second = (standing.shell("echo; exec sleep 60") for _ in range(2))
    assert first.line() == second.line() == "\n"
    first.placed.freeze(LIMIT_S)
    assert not second.placed.is_frozen
    assert sorted(standing.jail.pids()) == sorted([first.placed.body, second.placed.body])
    standing.jail.hold()
    until(lambda: standing.jail.is_frozen)
    second.placed.thaw()
    assert second.placed.is_frozen
    standing.jail.thaw()
    assert (first.placed.is_frozen, second.placed.is_frozen) == (True, False)
    first.placed.kill()
    until(lambda: standing.jail.pids() == [second.placed.body])
    assert standing.shell("echo runs").output() == "runs\n"


@pytest.mark.needs("gcc")
def test_a_compiler_is_not_recalled(standing: Standing) -> None:
    (standing.directory / "a.c").write_text('#include <stdio.h>\nint main(void) { puts("built"); }\n')
    job = standing.shell("gcc -O2 -c a.c && gcc a.o && ./a.out && kill -0 $$")
    assert job.output() == "built\n"
    names = [placed_entry_for(call.number)[0] for call in job.calls]
    assert set(names) == {"openat", "pipe2"}  # the file might be a FIFO, and the caller a child of vfork
    assert names.count("openat") < 10


def test_what_home_could_not_restore_is_intercepted(standing: Standing) -> None:
    job = python(
        standing,
        "import _socket, ctypes, fcntl, mmap, os\n"
        "a, b = _socket.socketpair(); a.send(b'x'); mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)\n"
        "mmap.mmap(-1, 4096); fd = os.memfd_create('x'); fcntl.flock(fd, 1); fcntl.lockf(fd, 1); _socket.socket()\n"
        "os.pidfd_open(os.getpid()); _socket.socketpair(1, 2); libc = ctypes.CDLL(None); libc.unshare(0x200)\n"
        "libc.syscall(56, 0x1800, 0, 0, 0, 0)  # clone with CLONE_PIDFD, and invalid\n"
        "_socket.socket(1).connect_ex('/missing')",
        environment=[b"LC_ALL=C"],  # any other locale maps glibc's gconv cache
    )
    assert job.output() == ""
    entries = [(*placed_entry_for(call.number), call.words) for call in job.calls]
    assert [(name, isinstance(decide(rule, words, ()), Recall)) for name, rule, words in entries] == [
        *((name, True) for name in ("socketpair", "mmap", "flock", "fcntl", "socket")),
        *((name, True) for name in ("pidfd_open", "socketpair", "unshare", "clone", "socket")),
        ("connect", False),
    ]


def test_a_job_that_may_not_fork_is_intercepted_at_each_child_and_thread(standing: Standing) -> None:
    source = (
        "import os, threading\n"
        "thread = threading.Thread(target=print, args=['thread']); thread.start(); thread.join()\n"
        "os.waitpid(os.posix_spawn('/bin/true', ['true'], {}), 0); os.waitpid(os.fork() or os._exit(0), 0)"
    )
    start = standing.describe(PYTHON, "-IS", "-uc", source, environment=[b"LC_ALL=C"])
    job = standing.start(start, may_fork=False).go()
    assert job.output() == "thread\n"
    calls = [call for call in job.calls if childless_entry_for(call.number)[0] != "exit"]  # the thread's end
    verdicts = [decide(childless_entry_for(call.number)[1], call.words, ()) for call in calls]
    assert verdicts == [Works.EMULATED, *[Recall(Cause.SYSTEM_CALL, "start a child process")] * 2]


@pytest.mark.parametrize("flags", [0x1000_0000, 0x1000_1000, 0x1001_0000])
def test_no_precaution_lets_a_job_create_a_namespace(flags: int) -> None:
    verdict = decide(childless_entry_for(56)[1], [flags, 0, 0, 0, 0, 0], ())
    assert verdict == Recall(Cause.SYSTEM_CALL, "create a namespace")


@pytest.mark.parametrize("freezer", ["preferred", "version 1"])
def test_the_jobs_share_their_limits_and_leave_nothing_behind(freezer: str, monkeypatch: pytest.MonkeyPatch) -> None:
    old_freezers = [one.path for one in groups_of() if one.version == 1 and "freezer" in one.controllers]
    if freezer == "version 1" and old_freezers:
        monkeypatch.setattr(guest_cgroup, "_parents", lambda: old_freezers)
    standing = Standing()
    try:
        first = standing.shell("exec sleep 60", limits=JobLimits(tasks=4))
        job = standing.shell("sleep 60 & sleep 60 & echo two; sleep 60 & echo three", limits=JobLimits(tasks=4))
        assert job.line() == "two\n"
        assert "fork" in job.line()
        pids = standing.jail.pids()
        first.placed.freeze(LIMIT_S)
        standing.jail.hold()
        assert standing.jail.kill(LIMIT_S)
    finally:
        standing.close()
    assert [pid for pid in (standing.jail.init_pid, job.placed.init_pid, *pids) if os.path.exists(f"/proc/{pid}")] == []
    assert find_groups(f"openmosix-jail-{standing.spec.mid}", f"openmosix-guest-{standing.spec.mid}") == []
    assert not os.path.exists(standing.spec.work_dir)


def test_a_job_of_root_can_signal_its_parent_and_dump_core() -> None:
    standing = Standing(owner=JobOwner(0, 0))
    try:
        job = standing.shell("kill -TERM $PPID; ulimit -c 8 && kill -ABRT $$")
        dumps = writes_core_to_cwd()
        event = job.event()
        assert (type(event), event.signo, event.core or not dumps) == (RootKilled, signal.SIGABRT, True)
    finally:
        standing.close()


async def test_a_jail_that_cannot_be_built_says_why(tmp_path: Path) -> None:
    jail = StandingJail(StandingJailSpec(mid=secrets.token_hex(8), work_dir=str(tmp_path / "jail"), owner=OWNER))
    try:
        with open(os.devnull, "rb") as no_device, pytest.raises(MosixError, match="mount openmosix"):
            await jail.build(no_device.fileno(), lambda: None)
    finally:
        assert jail.kill(LIMIT_S)


def test_the_jail_ends_with_its_supervisor(tmp_path: Path) -> None:
    source = (
        "import os, sys, tempfile; tempfile.tempdir = sys.argv[1]\n"
        "from tests.support.standing_lab import Standing\n"
        "standing = Standing(); job = standing.shell('echo; exec sleep 60', directory=b'/'); job.line()\n"
        "print(standing.spec.mid, job.placed.body, flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", source, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as supervisor:
        assert supervisor.stdout is not None
        mid, body = supervisor.stdout.readline().split()
        with open(linux_calls.pidfd_open(int(body)), "rb") as job:
            supervisor.kill()
            has_ended = readable([job.fileno()], LIMIT_S)
            assert guest_cgroup.end(mid, LIMIT_S)
            assert has_ended
