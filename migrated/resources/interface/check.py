"""A resource kind's part in the survey."""

from migrated.probe.fds import Descriptor
from migrated.probe.status import ProcessStatus
from migrated.probe.tree import Survey
from omprotocol.reason import Reason

Tables = dict[int, list[Descriptor]]
"""The descriptors of a tree, by PID."""


class Check:
    """Whether a tree may leave home.  One instance per survey; it only reads."""

    def __init__(self, pids: set[int]) -> None:
        self.pids = pids

    def classify(self, tables: Tables) -> Tables:
        """Return `tables` marked with what only the whole tree shows, such as that a socket's peer is outside it."""
        return tables

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        """Reasons to refuse this descriptor; None leaves it to the kinds that follow."""
        return None

    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        """Reasons to refuse one process."""
        return []

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        """Reasons to refuse the tree as a whole.  The root comes first."""
        return []

    def is_unsettled(self) -> bool:
        """At home: whether a slightly later moment would be better for a freeze.  The move waits only briefly."""
        return False

    def acquired_reasons(self, pid: int) -> list[Reason]:
        """On a host: what this process has acquired there that would have kept it at home."""
        return []
