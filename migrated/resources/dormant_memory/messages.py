"""What the shims tell each other about dormant memory."""

from migrated.core.page_runs import Run
from migrated.wire.messages import Prepare, Section


class DormantRanges(Section):
    """The addresses at which the tree had dormant memory when it left home, and its labels by number.

    `dormant_pages`: by number, what a placeholder is to show as its first page.
    """

    carriers = (Prepare,)
    dormant_ranges: list[Run] = []
    dormant_labels: list[str] = []
    dormant_pages: dict[int, bytes] = {}
