"""What the shims tell each other about dormant descriptors."""

from migrated.wire.messages import Message, Prepare, Section


class DormantNumbers(Section):
    """The numbers at which the tree had placeholders when it left home.

    `dormant_mark`: the count of these eventfds, which tells them from later files with the same numbers.
    """

    carriers = (Prepare,)
    dormant: list[int] = []
    dormant_mark: int = 0


class DormantClosed(Message, tag="DormantClosed"):
    """From the host: no process of the tree has these placeholders any more."""

    numbers: list[int]
