"""What home knows about a job.  Plain data, without descriptors, so it can be stored."""

import msgspec

from migrated.core.processor_history import ProcessorHistory
from migrated.probe.tree import Survey
from migrated.probe.tree_memory import estimated_bytes
from migrated.wire.messages import UsageReport


class JobDescription(msgspec.Struct):
    """`survey`: the last one; None until the first move begins.  `usage`: as the host has last reported it.

    `stopped_in_image`: the processes that were stopped when it left.  `signals_in_image`: the root's pending ones.
    """

    processors: ProcessorHistory
    survey: Survey | None = None
    usage: UsageReport = msgspec.field(default_factory=lambda: UsageReport(0.0, 0))
    stopped_in_image: set[int] = set()
    signals_in_image: list[int] = []

    @property
    def tree(self) -> Survey:
        """The last survey, once there is one."""
        assert self.survey is not None
        return self.survey

    @property
    def rss_bytes(self) -> int:
        """The tree's memory, by the survey or the host's report, whichever is more."""
        return max(self.usage.tree_bytes, estimated_bytes([one.facts for one in self.tree.all_processes]))

    def end_stay(self, root: int) -> dict[int, float]:
        """The tree leaves its host.  Returns the CPU seconds that it has used there, by PID."""
        usage = self.usage
        members = {pid: (0.0, rss_bytes) for pid, (_, rss_bytes) in usage.members.items()}
        self.usage = msgspec.structs.replace(usage, cpu_s=0.0, members=members)
        return {root: usage.cpu_s} | {pid: cpu_s for pid, (cpu_s, _) in usage.members.items()}

    def forget(self, pid: int) -> None:
        """This descendant has ended."""
        left = [one for one in self.tree.members if one.facts.pid != pid]
        self.survey = msgspec.structs.replace(self.tree, members=left)

    def set_parent(self, parent: int) -> None:
        """The root has been reparented."""
        self.survey = msgspec.structs.replace(self.tree, facts=msgspec.structs.replace(self.tree.facts, ppid=parent))
