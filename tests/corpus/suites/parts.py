"""Runs the parts of a suite as the ordinary user of a virtual node, and reads each test's result.

Most tests take far less time than a move.  So a part waits for its *turn* before its program starts and, with the
files of hooks/, between its tests: it prints "# turn", and reads a byte from descriptor 9.
"""

import contextlib
import os
import re
import select
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_UID, ORDINARY_USER
from omlab.process import PIPE, NodeProcess
from tests.corpus.runs import ENVIRONMENT
from tests.corpus.suites.catalogue import Part
from tests.corpus.suites.mover import Mover

PASSED, FAILED, SKIPPED = "ok", "not ok", "skipped"
END = "exit"
"""The name under which the end of a part counts as one more result."""
_DIRECTORY, _HOOKS = f"{ORDINARY_HOME}/suite", f"{ORDINARY_HOME}/hooks"
_ENVIRONMENT = {
    **ENVIRONMENT,
    "PERL5LIB": _HOOKS,
    "PYTHONPATH": _HOOKS,
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    "CI_TESTING": "1",  # or IPC::Shareable skips its tests
    "ASYNC_TEST_TIMEOUT": "60",  # a few moves take longer than Tornado's default of 5 s for a test
}
_FIRST_TURN = 'echo "# turn"; read -r _; exec "$@" 9<&0 </dev/null'
_TAP = re.compile(r"(ok|not ok)(?: (\d+))?(?: -)?(?: (.*?))??( ?# skip.*)?", re.IGNORECASE)
_LOOK_S = 0.1


def prepare(home: Node, files: Path) -> None:
    """Give the node a new copy of a suite's files, and keep it from asking a name server."""
    for source, target in ((files, _DIRECTORY), (Path(__file__).with_name("hooks"), _HOOKS)):
        shutil.rmtree(home.path_of(target), ignore_errors=True)
        shutil.copytree(source, home.path_of(target))
        subprocess.run(["chown", "-R", f"{ORDINARY_UID}:{ORDINARY_UID}", home.path_of(target)], check=True)
    switch = home.path_of("/etc/nsswitch.conf")
    switch.write_text(re.sub(r"(?m)^hosts:.*", "hosts: files", switch.read_text()))


def run(home: Node, part: Part, deadline_s: float, mover: Mover | None = None) -> tuple[dict[str, str], str]:
    """The results by "PART: TEST", and the output.  Blocks; the part is killed when the deadline passes."""
    options = {"directory": f"{_DIRECTORY}/{part.directory}", "stdin": PIPE, "stdout": PIPE, "stderr": "stdout"}
    command = ["sh", "-c", _FIRST_TURN, "sh", *part.command]
    output = []
    with home.popen(command, user=ORDINARY_USER, environment=_ENVIRONMENT, **options) as process:
        for line in _lines(process, time.monotonic() + deadline_s):
            if mover:
                mover.look(process, has_result=bool(line and _TAP.fullmatch(line)))
            if line == "# turn":
                with mover.turn(process) if mover else contextlib.nullcontext(), contextlib.suppress(BrokenPipeError):
                    process.stdin.write(b"\n")
            elif line:
                output.append(line)
        status = process.poll()
        process.kill()
    found = {**results_in(output), END: "hung" if status is None else f"status {status}"}
    return {f"{part.name}: {test}": result for test, result in found.items()}, "\n".join([*output, ""])


def results_in(lines: list[str]) -> dict[str, str]:
    """The results of TAP by number, or else by description.  A name that comes again has all its results."""
    results: dict[str, str] = {}
    for match in filter(None, map(_TAP.fullmatch, lines)):
        verdict, number, description, skip = match.groups()
        name, result = number or description or str(len(results) + 1), SKIPPED if skip else verdict
        results[name] = f"{results[name]}, {result}" if name in results else result
    return results


def _lines(process: NodeProcess, end: float) -> Iterator[str | None]:
    """The lines of its output until it has exited or the time is `end`, and None whenever it is silent for a while."""
    rest = b""
    sources = [process.stdout, process]
    while time.monotonic() < end:
        ready = select.select(sources, [], [], _LOOK_S)[0]
        if process.stdout in ready:
            if not (data := os.read(process.stdout.fileno(), 1 << 16)):
                sources.remove(process.stdout)
            *lines, rest = (rest + data).split(b"\n")
            yield from (line.decode(errors="replace") for line in lines)
        elif ready:
            break
        else:
            yield None
    yield rest.decode(errors="replace")
