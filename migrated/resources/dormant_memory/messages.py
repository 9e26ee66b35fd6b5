"""What the shims tell each other about dormant memory."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from migrated.core.page_runs import Run
from migrated.wire.messages import Delivery, Message, Prepare, Section

VALUE_BYTES_MAX: Final = 256 << 10


class DormantRanges(Section):
    """The addresses at which the tree had dormant memory when it left home, and its labels by number."""

    carriers = (Prepare,)
    dormant_ranges: list[Run] = []
    dormant_labels: list[str] = []


class ValueAccess(Message, tag="ValueAccess"):
    """From the host: write `data` to the dormant memory with this number, or else read `size_bytes` of it.

    Both void the recovery point.
    """

    is_observable = True
    thread: int
    memory: int
    offset: Annotated[int, msgspec.Meta(ge=0)]
    size_bytes: Annotated[int, msgspec.Meta(ge=0, le=VALUE_BYTES_MAX)] = 0
    data: Annotated[bytes, msgspec.Meta(max_length=VALUE_BYTES_MAX)] = b""


class ValueAnswer(Message, tag="ValueAnswer"):
    """From home: the bytes that were read, if any.  None if the thread must make the access by itself."""

    delivery = Delivery.URGENT
    is_observable = True
    thread: int
    data: bytes | None
