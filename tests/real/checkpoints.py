"""Saves a running program at random moments, ends it, and restarts it from the file."""

import contextlib
import json
import random
from subprocess import TimeoutExpired

from omlab.node import Node
from omlab.process import NULL, PIPE, NodeProcess
from tests.real.journey import RUN_TIMEOUT_S, USER, Failed, Restarted, Travel, tree_at

_SAVES = 5
_NEVER_S = "999999"


def restarting(seed: int) -> Travel:
    """Every second save of a single process lets it run on, which takes the pre-copy.  It is then killed and forced."""

    def travel(nodes: dict[int, Node], process: NodeProcess, used_s: float) -> Restarted:
        home, chance, pid = nodes[1], random.Random(seed), process.pid
        file, done = f"/home/user/real/{pid}.checkpoint", list[str]()
        with contextlib.ExitStack() as held:
            while len(done) < _SAVES and _runs_after(process, chance.uniform(0, used_s / _SAVES)):
                how = "checkpoint" if len(done) % 2 and len(tree_at(home, pid)) == 1 else "chkexit"
                if not _save(home, process, pid, how, file):
                    break
                done.append(how)
                forced = ["--force", "--leave-missing"] * (how == "checkpoint")
                argv = ["mosrun", "--restart", file, "--every", _NEVER_S, *forced]
                process = held.enter_context(home.popen(argv, user=USER, stdin=NULL, stdout=NULL, stderr=PIPE))
                pid = _restarted(home, process, file)
            said = process.communicate(timeout_s=RUN_TIMEOUT_S)[1] or b""
            if not done or process.wait():
                raise Failed(f"status {process.wait()} after {len(done)} saves: {said.decode()}")
            home.path_of(file).unlink()
            return Restarted(f"{len(done)} restarts, {done.count('checkpoint')} of them forced", 0)

    return travel


def _runs_after(process: NodeProcess, seconds: float) -> bool:
    with contextlib.suppress(TimeoutExpired):
        process.wait(seconds)
    return process.poll() is None


def _save(home: Node, process: NodeProcess, pid: int, how: str, file: str) -> bool:
    """Returns when the job is gone; False if it has ended by itself first."""
    tree = [member for member, _ in tree_at(home, pid)]
    saved = home.run(["migrate", str(pid), how, file], user=USER, check=False, timeout_s=RUN_TIMEOUT_S)
    if saved.returncode:
        if _runs_after(process, 1):
            raise Failed(saved.stderr.strip())
        return False
    if how == "checkpoint":
        home.run(["kill", "-KILL", str(pid)], check=False)
    process.wait(RUN_TIMEOUT_S)
    home.wait_for(lambda: not set(tree) & set(home.processes()) and not _listed(home, file), "the end of the job")
    return True


def _restarted(home: Node, command: NodeProcess, file: str) -> int:
    """The job's PID on the node, or -1 if the command has ended."""
    return int(home.wait_for(lambda: _listed(home, file) if command.poll() is None else -1, "the restart"))


def _listed(home: Node, file: str) -> int:
    """Asks no command, which would take the job's processor."""
    jobs = [json.loads(one.read_text()) for one in home.path_of("/var/lib/openmosix/checkpoints").glob("*.json")]
    return next((job["pid"] for job in jobs if job["path"] == file), 0)
