"""Runs one row in one way on a virtual cluster. protocol.py defines the dialogue between program and runner."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import CompletedProcess

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, TERMINAL, NodeProcess
from tests.conformance.protocol import ENVIRONMENT, HOME_DIRECTORY, WAYS, Conversation, Failed, Verdict
from tests.conformance.rows import Row
from tests.support.fault_lab import held

__all__ = ["WAYS", "Run", "Verdict", "install"]

MOVE_TIMEOUT_S = 90.0
_failing = threading.Lock()


class Run(Conversation):
    """Moves that must fail go to the cluster's last node; no other move may go there meanwhile."""

    def __init__(self, cluster: Cluster, row: Row, way: str) -> None:
        super().__init__(row, way, WAYS[way])
        self.home, self._faulty = cluster.nodes[1], cluster.nodes[len(cluster.nodes)]

    def _start(self) -> NodeProcess:
        script = f"mkdir -p {self.directory} && chown 1000:1000 {self.directory} && cd {self.directory}"
        script += f" && {self.row.before}" if self.row.before else ""
        done = self.home.run(["sh", "-c", script], check=False)
        if done.returncode:
            raise Failed(f"cannot be prepared: {done.stderr.strip()}")
        place = TERMINAL if "terminal" in self.row.options else PIPE
        return self.home.popen(
            self.command,
            user=self.row.user,
            stdin=place,
            stdout=place,
            stderr=f"{self.directory}/stderr",
            directory=self.directory,
            environment=ENVIRONMENT,
        )

    def _path_of(self, path: str) -> Path:
        return self.home.path_of(path)

    def _shell(self, command: str) -> CompletedProcess[str]:
        return self.home.run(["sh", "-c", command], user=self.row.user, check=False, directory=self.directory)

    def _migrate(self, to: str) -> CompletedProcess[str] | None:
        return self._migrate_in_vain() if to == "fail" else self._ask_to_migrate(to)

    def _ask_to_migrate(self, to: str) -> CompletedProcess[str]:
        command = ["migrate", str(self.pid), to, "--json"]
        return self.home.run(command, user=self.row.user, check=False, timeout_s=MOVE_TIMEOUT_S)

    def _migrate_in_vain(self) -> CompletedProcess[str] | None:
        """Make a move fail at the post-restore barrier.

        Returns None, or the result of `migrate` if it ended earlier.
        """
        with _failing, held(self._faulty, "guest-gate") as reached, ThreadPoolExecutor(1) as pool:
            moving = pool.submit(self._ask_to_migrate, str(self._faulty.number))
            if not (shim := reached(moving.done)):
                return moving.result()
            self._faulty.run(["bash", "-c", f"kill -9 {shim}"])
            if moving.result().returncode == 0:
                raise Failed("a move to a shim that was killed is said to have succeeded")
            return None


def install(home: Node, built: Path) -> None:
    """Copy the built programs to the home node only; on other nodes they are reached through MFS."""
    target = home.path_of(HOME_DIRECTORY + "/programs")
    target.mkdir(parents=True, exist_ok=True)
    for source in filter(Path.is_file, built.iterdir()):
        copy = target / source.name
        copy.write_bytes(source.read_bytes())
        copy.chmod(0o755)
