"""The stress way: programs are placed whatever the load, and jobs are moved and brought home at random.

The same seed makes the same choices, though not at the same instructions.
"""

import os
import random
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path

from balancer.starts.lifetimes import Executable
from omdiscd.placement.programs_file import save_programs
from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from omprotocol.errors import MosixError
from omprotocol.known_programs import PLACED_AT_FIRST
from omprotocol.paths import Paths
from tests.corpus.runs import has_ended
from tests.real.journey import tree_at
from tests.support.clusters import ask

_MOVE_EVERY_S = 2.0
_PAUSE_PER_MOVE_TIME = 2.0
"""A move takes many seconds on a busy machine.  The pause grows with it, so that the build still makes progress."""
_TOOLS = (
    *("as", "ld", "ld.gold", "ld.lld", "mold", "ar", "ranlib", "strip", "objcopy", "objdump", "ninja", "cmake"),
    *("m4", "jar", "go", "cargo", "dune", "ocamlopt.opt", "ocamlc.opt", "tar", "gzip", "xz", "sort", "find"),
    *("install", "cp", "file", "dpkg-deb", "dpkg-query", "ctest", "ffmpeg"),
)
"""Half of these are placed from the start, with the compilers.  The daemon learns scripts and the rest as usual."""


class Stress:
    """The random choices for one run."""

    def __init__(self, home: Node, seed: str) -> None:
        self._home, self._random = home, random.Random(seed)

    def start_daemon(self) -> NodeProcess:
        """Start home's daemon."""
        names = [*PLACED_AT_FIRST, *self._random.sample(_TOOLS, len(_TOOLS) // 2)]
        paths = filter(None, (shutil.which(name, path="/usr/bin") for name in names))
        programs = [Executable(os.path.realpath(path)) for path in paths]
        save_programs(self._home.path_of(str(Paths.state_dir)), programs)
        self._home.path_of("/etc/openmosix/openmosix.toml").write_text('[balancing]\nplace_at_exec = "all"\n')
        command = [sys.executable, str(Path(__file__).with_name("stress_daemon.py")), "-n", "-i", "eth1"]
        return self._home.popen(command, stdout=DAEMON_LOG, stderr=DAEMON_LOG)

    def move_at_random(self, root: NodeProcess, is_running: Callable[[], bool]) -> None:
        """Bring jobs home and move processes of the tree, until the run is over.  Raises MosixError if a move hangs."""
        mean_pause_s = _MOVE_EVERY_S
        while is_running() and not has_ended(root, self._random.expovariate(1 / mean_pause_s)):
            began = time.monotonic()
            self._move_one(root)
            mean_pause_s = max(_MOVE_EVERY_S, _PAUSE_PER_MOVE_TIME * (time.monotonic() - began))

    def _move_one(self, root: NodeProcess) -> None:
        away = [job["pid"] for job in ask(self._home, "away")["away"]]
        tree = [pid for pid, _ in tree_at(self._home, root.pid)]
        if away and self._random.random() < 0.5:
            pids, to = away, "home"
        else:  # the youngest processes do the work; an old one takes the whole build along
            pids, to = tree[-6:] if self._random.random() < 0.8 else tree, self._random.choice((2, 3))
        if pids:
            try:
                ask(self._home, "migrate", pid=self._random.choice(pids), to=to)
            except MosixError as error:  # the log has the reason for a refusal
                if error.code == "timeout":
                    raise
