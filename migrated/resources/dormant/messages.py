"""What home tells a host about dormant descriptors."""

from __future__ import annotations

from migrated.wire.messages import Prepare, Section


class DormantNumbers(Section):
    """The numbers at which every process of the tree has a placeholder."""

    carriers = (Prepare,)
    dormant: list[int] = []
