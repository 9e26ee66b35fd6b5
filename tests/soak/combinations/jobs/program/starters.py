"""The top process of a job, which starts the workers and gives them items.  Its arguments are the fields of `Order`."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import itertools
import multiprocessing
import multiprocessing.resource_tracker
import multiprocessing.util
import os
import queue
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple

from .memory import Count
from .tasks import TASKS, lines_of
from .trees import TREES
from .worker import HOME, PAUSE_S, POLL_S, SHORT_PAUSE_S, Worker, is_open, say_done, wait_at

WORKERS = 3
ENDINGS = "count", "stop-file", "signal"
"""A worker ends after its last item, when a file appears, or on SIGUSR1."""
_WORKER_COMMAND = sys.executable, "-m", "program.worker"
_pool_worker: Worker


class Order(NamedTuple):
    starter: str
    task: str
    tree: str
    ending: str
    caller: str
    memory: str
    prefix: str
    """Of each worker that begins with an exec."""

    @property
    def pause_s(self) -> float:
        """Between the items of a command.  Short commands, and the process at home with them, compete for locks."""
        return SHORT_PAUSE_S if self.prefix and self.ending == "count" else PAUSE_S


class Starter(NamedTuple):
    run: Callable[[Order], None]
    endings: tuple[str, ...] = ENDINGS
    starts_commands: bool = False
    """Only a command can begin a pipeline."""
    passes_descriptors: bool = True
    spawns: bool = False
    """Its workers can be placed, as commands can."""


def worker_pids(top: Path) -> list[int]:
    """Also of those that have ended."""
    return sorted(int(name) for name in os.listdir(top / "workers") if name != HOME)


def _stop_workers(order: Order) -> None:
    if order.ending == "stop-file":
        Path("gates/stop").touch()
    else:
        for pid in worker_pids(Path()):
            os.kill(pid, signal.SIGUSR1)


def _commands(script: str) -> Starter:
    """`script` runs worker.sh $1 times.  Workers that end by their count are short, so it is run again and again."""

    def run(order: Order) -> None:
        command = f"{shlex.join(_WORKER_COMMAND)} $$ {order.task} {order.tree} {order.ending} {order.pause_s}"
        if stages := TREES[order.tree].stages:
            command = f"bash -o pipefail -c '{command} | (cd workers/$$; {stages})'"
        Path("worker.sh").write_text(f"mkdir workers/$$ && exec {order.prefix} {command}\n")
        while not is_open("end"):
            count = 2 * WORKERS if order.ending == "count" else WORKERS
            with subprocess.Popen(
                ["sh", "-c", script, "sh", str(count)], pass_fds=TASKS[order.task].descriptors
            ) as starter:
                if order.ending != "count":
                    wait_at("end")
                    _stop_workers(order)
            if starter.returncode:
                sys.exit(starter.returncode)

    return Starter(run, starts_commands=True)


def _items() -> Iterator[str]:
    wait_at("go")
    return (f"item-{number}" for number in itertools.takewhile(lambda _: not is_open("end"), itertools.count()))


def _become_worker(order: Order, count: Count) -> Worker:
    os.mkdir(f"workers/{os.getpid()}")
    return Worker(str(os.getpid()), order.task, order.tree, order.ending, count)


def _join_pool(order: Order, count: Count) -> None:
    global _pool_worker
    _pool_worker = _become_worker(order, count)
    multiprocessing.util.Finalize(None, _pool_worker.close, exitpriority=0)


def _pool_task(item: str) -> str:
    _pool_worker.do(item)
    return item


def _feed(submit: Callable[[str], Callable[[], str]]) -> None:
    """`submit` returns a function that waits for the result."""
    results = collections.deque()
    for item in _items():
        results.append(submit(item))
        if len(results) > WORKERS:
            say_done(Path(), [results.popleft()()])
    say_done(Path(), [result() for result in results])


@contextlib.contextmanager
def _counting(order: Order, context: multiprocessing.context.BaseContext) -> Iterator[Count]:
    yield (count := Count(order.memory, context))
    count.check(len(lines_of("done", Path())))


def _context(method: str, order: Order) -> multiprocessing.context.BaseContext:
    context = multiprocessing.get_context(method)
    if order.prefix:
        multiprocessing.resource_tracker.ensure_running()  # at home
        (python := Path("python.sh").absolute()).write_text(f'#!/bin/sh\nexec {order.prefix} {sys.executable} "$@"\n')
        python.chmod(0o755)
        context.set_executable(str(python))
    return context


def _pool(method: str, order: Order) -> None:
    context = _context(method, order)
    with _counting(order, context) as count, context.Pool(WORKERS, _join_pool, [order, count]) as pool:
        _feed(lambda item: pool.apply_async(_pool_task, [item]).get)
        pool.close()
        pool.join()


def _executor(order: Order) -> None:
    context = multiprocessing.get_context("fork")
    with _counting(order, context) as count, ProcessPoolExecutor(WORKERS, context, _join_pool, (order, count)) as pool:
        pool.submit(int).result()  # the first task starts the workers
        _feed(lambda item: pool.submit(_pool_task, item).result)


def _consume(order: Order, items: multiprocessing.Queue, count: Count) -> None:
    worker = _become_worker(order, count)
    while not worker.is_stopped():
        with contextlib.suppress(queue.Empty):
            if (item := items.get(timeout=None if order.ending == "count" else 2)) is None:
                break
            worker.do(item)
    worker.close()


def _consumers(order: Order) -> None:
    context = multiprocessing.get_context("fork")
    items, given, count = context.Queue(WORKERS), [], Count(order.memory, context)
    workers = [context.Process(target=_consume, args=(order, items, count)) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    for item in _items():
        items.put(item)
        given.append(item)
    if order.ending == "count":
        for _ in workers:
            items.put(None)
    else:
        while items.qsize():
            time.sleep(POLL_S)
        _stop_workers(order)
    for worker in workers:
        worker.join()
    if any(statuses := [worker.exitcode for worker in workers]):
        sys.exit(f"the consumers have ended with {statuses}")
    say_done(Path(), given)
    count.check(len(given))


STARTERS = {
    "xargs": _commands(f"seq $1 | xargs -P {WORKERS} -n 1 sh worker.sh"),
    "make": _commands(f"echo $(seq $1) ': ; @sh worker.sh' > Makefile; make -s -j {WORKERS} $(seq $1)"),
    "fork-pool": Starter(functools.partial(_pool, "fork"), ("count",)),
    "spawn-pool": Starter(functools.partial(_pool, "spawn"), ("count",), passes_descriptors=False, spawns=True),
    "forkserver-pool": Starter(functools.partial(_pool, "forkserver"), ("count",), passes_descriptors=False),
    "executor": Starter(_executor, ("count",)),
    "consumers": Starter(_consumers),
}


def _start(order: Order) -> None:
    STARTERS[order.starter].run(order)


async def _start_in_loop(order: Order) -> None:
    """As in a notebook, forked workers inherit the loop's epoll set and sockets."""
    _start(order)


CALLERS = {"script": _start, "asyncio": lambda order: asyncio.run(_start_in_loop(order))}


def main(order: Order) -> None:
    (task := TASKS[order.task]).prepare()
    os.mkdir(f"workers/{HOME}")
    arguments = HOME, "own-file" if task.needs_fork else order.task, "alone", "stop-file", str(order.pause_s)
    with subprocess.Popen([*_WORKER_COMMAND, *arguments], pass_fds=task.descriptors) as at_home:
        try:
            CALLERS[order.caller](order)
        finally:
            Path("gates/stop").touch()
    sys.exit(at_home.returncode)


if __name__ == "__main__":
    main(Order(*sys.argv[1:]))
