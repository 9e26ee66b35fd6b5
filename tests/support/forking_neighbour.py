"""Processes beside a test that take an id every 2 ms each, and keep it for longer than a restore would wait."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

_PROGRAM = """
import collections, os, select
children = collections.deque()
print(flush=True)
while not select.select([0], [], [], 0.002)[0]:
    children.append(os.fork() or os._exit(0))  # a zombie keeps its id
    if len(children) > 2000:
        os.waitpid(children.popleft(), 0)
for child in children:
    os.waitpid(child, 0)
"""


@contextlib.contextmanager
def forking_neighbours() -> Iterator[None]:
    """One on the first processor and one on the last, so that a fork also happens in parallel with the test."""
    processors = os.sched_getaffinity(0)
    with contextlib.ExitStack() as running:
        for processor in {min(processors), max(processors)}:
            command = [sys.executable, "-IS", "-c", _PROGRAM]
            neighbour = running.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            os.sched_setaffinity(neighbour.pid, {processor})
            neighbour.stdout.readline()
        yield
