"""Moves a process that has met a missing instruction to a node that has it, and remembers where that happened."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

from omdiscd.cluster.node import ThisNode
from omprotocol.bounded_dict import BoundedDict
from omprotocol.errors import MosixError

REMEMBERED = 4096
ProcessKey = tuple[int, int]
"""PID and start time."""


@dataclass
class _Missing:
    nodes: set[int] = field(default_factory=set)
    failure: str = ""


class InstructionMoves:
    """`where` gives the node on which a process runs, and `move` moves it to a node."""

    def __init__(
        self, node: ThisNode, where: Callable[[int], int], move: Callable[[int, int], Awaitable[Mapping[str, Any]]]
    ) -> None:
        self._node, self._where, self._move = node, where, move
        self._processes: BoundedDict[ProcessKey, _Missing] = BoundedDict(REMEMBERED)

    async def move(self, process: ProcessKey, needs: Collection[str]) -> Mapping[str, Any]:
        """Move it to the first node that has the features `needs` and takes it, home first.  Raises MosixError."""
        pid, current = process[0], self._where(process[0])
        if self._has(current, needs):  # an earlier request has moved it
            return {"pid": pid, "origin": current, "target": current, "already": True}
        missing = self._processes.setdefault(process, _Missing())
        missing.nodes.add(current)
        text = f"Process {pid} needs a processor with {', '.join(needs)}, and no such node is up"
        failure = MosixError("no-processor", f"{text}. It waits on node {current}; start one, or end the process.", 255)
        for node in (self._node.number, *(member.node for member in self._node.members() if member.is_up)):
            if self._has(node, needs):
                try:
                    report = await self._move(pid, node)
                except MosixError as error:
                    failure = error
                else:
                    missing.failure = ""
                    return report
        missing.failure = failure.message
        raise failure

    def _has(self, node: int, needs: Collection[str]) -> bool:
        profile = self._node.profile_of(node)
        return profile is not None and set(needs) <= set(profile.processor.features)

    def avoided(self, process: ProcessKey) -> frozenset[int]:
        """The nodes to which no balancer is to send it."""
        return frozenset(self._processes[process].nodes) if process in self._processes else frozenset()

    def history(self, process: ProcessKey) -> list[str]:
        """Sentences for `mosctl explain`."""
        if (missing := self._processes.get(process)) is None:
            return []
        where = f"It uses an instruction that node {' and node '.join(map(str, sorted(missing.nodes)))} cannot run."
        return [where, f"It waits for a move to a node that can. {missing.failure}"] if missing.failure else [where]
