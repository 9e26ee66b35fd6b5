"""`make -j` on four nodes with the default settings, one of which crashes while it compiles.

`python -m tests.e2e.crashed_build` exits with 0 if the build does, with the objects and warnings of a build at home.
"""

import os
import signal
import sys
import time
from pathlib import Path

from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.support.clusters import own_cluster
from tests.support.placed_lab import processes_named, send_signal

_FILES, _FUNCTIONS = 24, 20
_MAKEFILE = "all: $(patsubst %.c,%.o,$(wildcard *.c))\n%.o: %.c\n\t@gcc -O2 -c $< -o $@\n"
_FUNCTION = "int f{0}(int *a, int n) {{ int s = {1}; while (n--) s += a[n] * {0} ^ s >> 3; return s; }}\n"
_DIRECTORY = "/tmp/build"
_TIMEOUT_S = 200.0


def _write_sources(directory: Path) -> None:
    directory.mkdir()
    directory.chmod(0o777)
    (directory / "Makefile").write_text(_MAKEFILE)
    for number in range(_FILES):
        functions = "".join(_FUNCTION.format(index, number) for index in range(_FUNCTIONS))
        (directory / f"{number}.c").write_text(f'#include <stdio.h>\n{functions}#warning "of file {number}"\n')


def _start_make(home: Node, *wrapper: str) -> NodeProcess:
    """All objects are made anew, so the compilers remove old ones."""
    return home.popen([*wrapper, "make", "-B", "-j12"], user="om", stdout=PIPE, stderr=PIPE, directory=_DIRECTORY)


def _result_of(home: Node, make: NodeProcess) -> tuple[int, list[bytes], dict[str, bytes], list[str]]:
    """Its status, its lines of output in any order, the objects, and the compilers' leftovers."""
    output, errors = make.communicate(b"", _TIMEOUT_S)
    objects = {path.name: path.read_bytes() for path in home.path_of(_DIRECTORY).glob("*.o")}
    leftovers = [path.name for path in home.path_of("/tmp").glob("cc*")]
    return make.wait(), sorted((output + errors).splitlines()), objects, leftovers


def _stop_a_compiler(host: Node) -> bool:
    """So that the crash is certain to hit a job."""
    for pid in processes_named(host, "cc1"):
        send_signal(host, pid, signal.SIGSTOP)
    return bool(processes_named(host, "cc1"))


def _crash(host: Node) -> None:
    host.link("down")
    for pid in host.processes():
        if pid != 1:
            send_signal(host, pid, signal.SIGKILL)


def main() -> int:
    """1 if the build ends differently."""
    with own_cluster(4, f"crashed-build{os.getpid()}") as cluster:
        home, host = cluster.nodes[1], cluster.nodes[4]
        _write_sources(home.path_of(_DIRECTORY))
        with _start_make(home, "nomig") as make:
            expected = _result_of(home, make)
        with _start_make(home) as make:
            host.wait_for(lambda: _stop_a_compiler(host), "a placed compiler")
            _crash(host)
            crashed_s = time.monotonic()
            result = _result_of(home, make)
        recovered = home.log().count("process.recovered")
        is_right = result == expected and expected[0] == 0 and recovered > 0
        print(f"{'ok   ' if is_right else 'WRONG'} status {result[0]}, {recovered} compilers recovered,", end=" ")
        print(f"the build ended {time.monotonic() - crashed_s:.0f} s after the crash")
        if not is_right:
            print(home.log()[-4000:])
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
