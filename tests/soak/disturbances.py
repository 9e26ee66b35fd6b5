"""What is done to the cluster while the jobs run: moves, interrupted commands, killed daemons, cuts and crashes."""

import contextlib
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from subprocess import TimeoutExpired

from omlab.node import Node
from tests.real.journey import tree_at
from tests.soak.jobs import Jobs
from tests.support.fault_lab import FaultLab, resetting
from tests.support.recovery_lab import crash, guest_shims

MOVE_EVERY_S, FAULT_EVERY_S = 2.0, 15.0
CRASHING_MOVE_EVERY_S, CRASH_EVERY_S = 0.2, 0.5
_MOVE_TIMEOUT_S = 400.0


class Disturbances:
    """Both loops run until `over` is set.  The same seed makes the same choices, at other instructions."""

    def __init__(self, lab: FaultLab, jobs: Jobs, seed: int, say: Callable[[str], None]) -> None:
        self._lab, self._jobs, self._seed, self._say = lab, jobs, seed, say
        self._hosts = [node for node in lab.cluster.nodes.values() if node is not jobs.home]
        self.over = threading.Event()
        self.faults: Counter[str] = Counter()
        self.commands: Counter[str] = Counter()

    def move_at_random(self, *, only_away: bool = False) -> None:
        rng, home = random.Random(f"moves {self._seed}"), self._jobs.home
        every_s, targets = (CRASHING_MOVE_EVERY_S, ["2", "3"]) if only_away else (MOVE_EVERY_S, ["home", "2", "3"])
        while not self.over.wait(rng.expovariate(1 / every_s)):
            trees = [tree_at(home, shell) for shell in sorted(self._jobs.running)]
            pids = [pid for tree in trees for pid, ticks in tree if ticks or not only_away]
            if not pids:
                continue
            command = ["migrate", str(rng.choice(pids)), rng.choice(targets)]
            if not only_away and rng.random() < 0.2:
                command = ["timeout", "--signal=INT", f"{rng.uniform(0.1, 1.0):.2f}", *command]
            try:
                status = home.run(command, user="om", check=False, timeout_s=_MOVE_TIMEOUT_S).returncode
            except TimeoutExpired:
                self._say(f"{' '.join(command)}: hung")
                self.commands["hung"] += 1
                continue
            self.commands[{0: "done", 124: "interrupted"}.get(status, "refused or failed")] += 1

    def make_faults(self) -> None:
        rng = random.Random(f"faults {self._seed}")
        while not self.over.wait(rng.expovariate(1 / FAULT_EVERY_S)):
            self._jobs.end_struck()
            kind, longest_s = rng.choice([("killed daemon", 3.0), ("reset", 6.0), ("cut", 25.0), ("crash", 25.0)])
            node = rng.choice(self._hosts if kind == "crash" else list(self._lab.cluster.nodes.values()))
            lasts_s = rng.uniform(0.1, longest_s)
            self._say(f"{kind}, node {node.number}, {lasts_s:.1f} s")
            self.faults[kind] += 1
            if kind == "killed daemon":
                assert node.kill_daemon() == -9, f"the daemon of node {node.number} had ended by itself"
                time.sleep(lasts_s)
                node.start_daemon()
            elif kind == "reset":
                with resetting(node):
                    time.sleep(lasts_s)
            elif kind == "crash":
                self._crash(node, lasts_s)
            else:
                node.link("down")
                time.sleep(lasts_s)
                node.link("up")

    def make_crashes(self, silent_s: float) -> None:
        """In place of `make_faults`.  One host in eight stays silent for `silent_s`; the others are back at once."""
        rng = random.Random(f"crashes {self._seed}")
        while not self.over.wait(rng.expovariate(1 / CRASH_EVERY_S)):
            self._jobs.end_struck()
            if hosts := [host for host in self._hosts if guest_shims(host)]:
                self.faults["crash"] += 1
                self._crash(rng.choice(hosts), silent_s if rng.random() < 1 / 8 else 0.0)

    def _crash(self, host: Node, silent_s: float) -> None:
        """Stop the host's guests dead, and keep it out of reach for `silent_s`."""
        with contextlib.ExitStack() as mended:
            shims = guest_shims(host)
            crash(host, shims, signal.SIGSTOP)
            if silent_s:
                host.link("down")
                mended.callback(host.link, "up")
            self._jobs.note_crash()
            crash(host, shims)
            time.sleep(silent_s)
