"""The build of the demonstration: a generated C program, made on one node and then with the cluster."""

import json
import time
from typing import NamedTuple

from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER

FILES = 60
TOOLS = ("make", "gcc")
_FUNCTIONS = 4  # in each file; it then takes about 0.3 s to compile
_DIRECTORY = f"{ORDINARY_HOME}/project"
_TIMEOUT_S = 600.0
_MAKEFILE = """\
CC = gcc
CFLAGS = -O2 -Wall
program: $(patsubst %.c,%.o,$(sort $(wildcard *.c)))
\t$(CC) -o $@ $^
"""
_HEADERS = "#include <stdint.h>\n#include <stdio.h>\n#include <stdlib.h>\n#include <string.h>\n"
_FUNCTION = """
static __attribute__((noinline)) uint64_t step{step}(uint64_t seed)
{{
    uint64_t words[64];
    for (int i = 0; i < 64; i++)
        words[i] = seed = seed * {factor}u + {step};
    for (int gap = 32; gap > 0; gap /= 2)
        for (int i = gap; i < 64; i++)
            for (int j = i; j >= gap && words[j - gap] % {factor} > words[j] % {factor}; j -= gap) {{
                uint64_t word = words[j];
                words[j] = words[j - gap];
                words[j - gap] = word;
            }}
#pragma GCC unroll 64
    for (int i = 0; i < 64; i++)
        seed = (seed << 5 | seed >> 59) ^ words[i] / (i + {factor});
    return seed;
}}
"""


class BuildResult(NamedTuple):
    """`outcome`: a checksum of the program, and what it prints."""

    seconds: float
    outcome: str


def project_files() -> dict[str, str]:
    """The sources and the Makefile, by name."""
    return {f"part{part}.c": _part(part) for part in range(1, FILES)} | {"main.c": _main(), "Makefile": _MAKEFILE}


def write_project(node: Node) -> None:
    """Write the sources and the Makefile into the ordinary user's home directory."""
    node.run(["mkdir", _DIRECTORY], user=ORDINARY_USER)
    for name, text in project_files().items():
        node.path_of(f"{_DIRECTORY}/{name}").write_text(text)


def job_count(node: Node, nodes: int) -> int:
    """The result of `mosctl nproc`, once it counts so many nodes.  Raises TimeoutError.

    It runs as the user that builds. For root it would count home alone, because root's jobs stay there.
    """

    def ask() -> int:
        answer = json.loads(node.run(["mosctl", "--json", "nproc"], user=ORDINARY_USER).stdout)["data"]
        return int(answer["jobs"]) if 1 + len(answer["hosts"]) == nodes else 0

    return int(node.wait_for(ask, f"{nodes} nodes that take the jobs of the user {ORDINARY_USER}"))


def build(node: Node, jobs: int) -> BuildResult:
    """Run `make -j`, try the program, and clean up.  Raises CalledProcessError if anything fails."""
    began = time.monotonic()
    node.run(["make", "-s", f"-j{jobs}"], user=ORDINARY_USER, directory=_DIRECTORY, timeout_s=_TIMEOUT_S)
    seconds = time.monotonic() - began
    check = ["sh", "-ec", "sha256sum program; ./program; rm program *.o"]
    return BuildResult(seconds, node.run(check, user=ORDINARY_USER, directory=_DIRECTORY).stdout)


def _part(part: int) -> str:
    steps = range(_FUNCTIONS)
    functions = "".join(_FUNCTION.format(step=step, factor=2 * (part * _FUNCTIONS + step) + 1) for step in steps)
    calls = "".join(f"    seed = step{step}(seed);\n" for step in steps)
    return f"{_HEADERS}{functions}\nuint64_t part{part}(uint64_t seed)\n{{\n{calls}    return seed;\n}}\n"


def _main() -> str:
    declarations = "".join(f"uint64_t part{part}(uint64_t seed);\n" for part in range(1, FILES))
    calls = "".join(f"    seed = part{part}(seed);\n" for part in range(1, FILES))
    body = f'    uint64_t seed = 1;\n{calls}    printf("%llx\\n", (unsigned long long)seed);\n'
    return f"{_HEADERS}{declarations}\nint main(void)\n{{\n{body}}}\n"
