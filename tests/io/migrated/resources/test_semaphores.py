"""Semaphores that stay at home: the hooks in a process that is stopped anywhere, and the home shim's side."""

import asyncio
import contextlib
import errno
import os
import signal
import struct
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from migrated.core.x86 import Call
from migrated.probe.status import children
from migrated.ptrace.seize import release_all, seize_all
from migrated.ptrace.tracee import Tracee
from migrated.resources.pools.messages import PipeFilled
from migrated.resources.pools.queues.guarded_pipes import GuardedSource
from migrated.resources.pools.queues.home_end import announce_message
from migrated.resources.pools.semaphores import semaphore
from migrated.resources.pools.semaphores.hooks import NO_LIBRARY, hook_process
from migrated.resources.pools.semaphores.leave_library import IN_HANDLER
from migrated.resources.pools.semaphores.mappings import semaphores_of
from migrated.resources.pools.semaphores.semaphore import Semaphore
from migrated.resources.pools.semaphores.substitutes import map_at, map_substitutes
from migrated.survey.check import survey

pytestmark = pytest.mark.root
DEADLINE_S = 60
PROGRAM = r"""
#define _GNU_SOURCE
#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>
static sem_t *lock;
static volatile long inside, rounds, is_over;
static void *contend(void *timed) {
    struct timespec never = {1L << 40, 0};
    for (int value; !is_over;) {
        assert(!sem_trywait(lock) || !(timed ? sem_timedwait(lock, &never) : sem_wait(lock)));
        assert(!inside++ && !sem_getvalue(lock, &value) && !value);
        if (++rounds % 1000 == 0) sched_yield();
        assert(!--inside && !sem_post(lock));
    }
    return NULL;
}
static void linger(int signo) { puts("handler"); for (;;) pause(); }
int main(int argc, char **argv) {
    pthread_t threads[2];
    setbuf(stdout, NULL);
    lock = sem_open(argv[1], O_CREAT | O_EXCL, 0600, !strcmp(argv[2], "contend"));
    signal(SIGUSR1, linger);
    if (!strcmp(argv[2], "fork") && !fork()) prctl(PR_SET_PDEATHSIG, SIGKILL), pause();
    puts("ready");
    if (strcmp(argv[2], "contend")) return sem_wait(lock);
    for (long i = 0; i < 2; i++) pthread_create(&threads[i], NULL, contend, (void *)i);
    while (getchar() > 0) {
        for (long before = rounds; rounds < before + 100;) usleep(100);
        puts("on");
    }
    is_over = 1;
    return pthread_join(threads[0], NULL) || pthread_join(threads[1], NULL);
}
"""


def compiled(directory: Path, *options: str) -> Path:
    command = ["gcc", "-O1", "-pthread", *options, "-x", "c", "-o", str(directory / "program"), "-"]
    subprocess.run(command, input=PROGRAM, text=True, check=True, timeout=DEADLINE_S)
    return directory / "program"


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compiled(tmp_path_factory.mktemp("semaphores"))


@pytest.fixture
def file(run_label: str) -> Iterator[Path]:
    yield (path := Path(f"/dev/shm/sem.{run_label}-test"))
    path.unlink(missing_ok=True)


@contextlib.contextmanager
def running(program: Path, file: Path, mode: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [str(program), file.name.removeprefix("sem."), mode]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            assert line_of(process) == b"ready\n"
            yield process
        finally:
            process.kill()


def line_of(process: subprocess.Popen[bytes]) -> bytes:
    assert process.stdout is not None
    return process.stdout.readline()


@contextlib.contextmanager
def prepared(pid: int) -> Iterator[list[Tracee]]:
    threads = seize_all(pid)
    try:
        for thread in threads:
            thread.prepare()
        yield threads
    finally:
        for thread in threads:
            thread.put_back()
        release_all(threads)


def value_and_waiters(file: Path) -> tuple[int, ...]:
    return struct.unpack_from("=II", file.read_bytes())


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.001)


def test_no_thread_touches_a_substitute_wherever_it_was_stopped(program: Path, file: Path) -> None:
    with running(program, file, "contend") as process:
        assert process.stdin is not None
        address = semaphores_of(process.pid)[0].bounds[0]
        for _ in range(20):
            process.stdin.write(b".")
            assert line_of(process) == b"on\n"
            with prepared(process.pid) as threads:
                hook_process(threads, {address})
                assert value_and_waiters(file)[1] == 0
                threads[0].put_back()
                map_substitutes(threads[0], {address: 0})
            time.sleep(0.002)  # without a shim, the threads repeat their requests
            with prepared(process.pid) as (main, *_):
                assert main.read(address, 8) == bytes(8)
                main.write(address + 64, bytes(file) + b"\0")
                fd = main.call(Call.OPEN, address + 64, os.O_RDWR)
                map_at(main, address, 0, fd)
                main.call(Call.CLOSE, fd)
        process.stdin.close()
        assert process.wait(DEADLINE_S) == 0
    assert value_and_waiters(file) == (1, 0)


def test_a_wait_below_a_signal_handler_is_refused(program: Path, file: Path) -> None:
    with running(program, file, "wait") as process:
        until(lambda: value_and_waiters(file) == (0, 1))
        process.send_signal(signal.SIGUSR1)
        assert line_of(process) == b"handler\n"
        with prepared(process.pid) as threads, pytest.raises(ValueError, match=IN_HANDLER):
            hook_process(threads, {semaphores_of(process.pid)[0].bounds[0]})


@pytest.mark.needs("libc.a")
def test_a_static_program_moves_only_with_all_users_of_its_semaphore(tmp_path: Path, file: Path) -> None:
    with running(compiled(tmp_path, "-static"), file, "fork") as process:
        assert NO_LIBRARY in survey(children(process.pid)[0]).reasons
        assert NO_LIBRARY not in survey(process.pid).reasons


@contextlib.asynccontextmanager
async def opened(file: Path) -> AsyncIterator[tuple[Semaphore, asyncio.Event]]:
    ready = asyncio.Event()
    with contextlib.closing(Semaphore(str(file), ready.set)) as one:
        async with asyncio.timeout(DEADLINE_S):
            yield one, ready


@pytest.fixture
def empty(file: Path) -> Path:
    file.write_bytes(struct.pack("=III20x", 0, 0, 128))
    return file


async def test_a_unit_is_reserved_for_a_waiter_until_the_move(empty: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(semaphore, "_RESERVED_S", 3600)
    async with opened(empty) as (one, ready):
        assert one.wait(1, is_last_try=False) == -errno.EAGAIN
        assert one.post() == 0
        await ready.wait()
        assert (value_and_waiters(empty), one.value) == ((0, 0), 1)
        one.pause()
        assert (value_and_waiters(empty), one.value) == ((1, 0), 1)


async def test_a_unit_that_nobody_collects_is_given_back(empty: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(semaphore, "_RESERVED_S", 0.01)
    async with opened(empty) as (one, ready):
        one.wait(1, is_last_try=False)
        one.post()
        await ready.wait()
        await asyncio.to_thread(until, lambda: value_and_waiters(empty) == (1, 0))


async def test_a_waiter_that_gives_up_passes_its_turn_on(program: Path, file: Path) -> None:
    with running(program, file, "wait") as process:
        async with opened(file) as (one, _):
            until(lambda: value_and_waiters(file) == (0, 1))
            process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
            one.wait(1, is_last_try=False)
            until(lambda: value_and_waiters(file) == (0, 2))
            process.send_signal(signal.SIGCONT)  # it now queues behind the shim
            time.sleep(0.05)
            one.post()
            one.pause()
            assert process.wait(DEADLINE_S) == 0


async def test_a_get_that_found_the_lock_taken_is_repeated_only_after_its_release(empty: Path) -> None:
    """Otherwise the shims of many workers take all CPU time from the holder of the lock, and the pool stands still."""
    reader, writer = os.pipe()
    announced = asyncio.Queue()
    with open(writer, "wb", 0) as tasks, contextlib.closing(GuardedSource(1, reader, announced.put_nowait)) as source:
        tasks.write(b"a task")
        async with opened(empty) as (lock, _):
            assert await announced.get() == PipeFilled(1)
            announcing = asyncio.create_task(announce_message(source, lock))
            await asyncio.to_thread(until, lambda: value_and_waiters(empty) == (0, 1))
            assert announced.empty()
            lock.post()
            await announcing
            assert await announced.get() == PipeFilled(1)
            assert value_and_waiters(empty) == (1, 0)


async def test_other_memory_is_not_taken_for_a_semaphore(file: Path) -> None:
    file.write_bytes(bytes(32))
    with pytest.raises(ValueError, match="is not a semaphore"):
        Semaphore(str(file), lambda: None)
