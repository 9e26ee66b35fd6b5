"""The simulated network: partitions and message loss."""

from collections.abc import Iterable, Mapping

from balancer.draw import Draw
from balancer.simulate.machine import Machine


class Network:
    """Connectivity between the machines of one simulation."""

    def __init__(self, machines: Mapping[int, Machine], loss: float, draw: Draw) -> None:
        self._machines = machines
        self._loss = loss
        self._draw = draw
        self._cut: set[int] = set()
        self._silent: set[int] = set()

    def cut(self, nodes: Iterable[int], *, together: bool) -> None:
        """Disconnect these nodes from the others, and from each other unless `together`."""
        (self._cut if together else self._silent).update(nodes)

    def join(self, nodes: Iterable[int]) -> None:
        """Undo `cut`."""
        self._cut.difference_update(nodes)
        self._silent.difference_update(nodes)

    def is_silent(self, node: int) -> bool:
        """True while the node's daemon does nothing."""
        return node in self._silent

    def connects(self, a: int, b: int) -> bool:
        """True when both nodes are alive and can reach each other."""
        if not (self._machines[a].alive and self._machines[b].alive) or a in self._silent or b in self._silent:
            return False
        return not self._cut or (a in self._cut) == (b in self._cut)

    def carries(self, a: int, b: int) -> bool:
        """Decide whether one message from `a` to `b` arrives."""
        return self.connects(a, b) and (not self._loss or self._draw.random() >= self._loss)
