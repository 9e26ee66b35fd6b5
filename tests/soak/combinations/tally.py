"""The counts that show what some rounds have really tested.  Pure."""

from collections import Counter
from typing import NamedTuple


class Tally(NamedTuple):
    verdicts: Counter[str]
    """Of batches and jobs: "right", "wrong", or "not counted" if nothing of it was placed, moved or saved."""
    events: Counter[str]
    """The steps that disturb.  One that was refused, or has hit no worker, is "in vain"."""
    ways: Counter[str]
    """The workers that an outage has hit, by how they were sent away."""
    fates: Counter[str]
    """The same workers, by what became of them."""

    @classmethod
    def empty(cls) -> Tally:
        return cls(*(Counter() for _ in cls._fields))

    def add(self, other: Tally) -> None:
        for own, more in zip(self, other, strict=True):
            own.update(more)

    def __str__(self) -> str:
        titles = "batches and jobs", "events", "workers on a host that was cut off or crashed", "what became of them"
        return "\n".join(f"{title}: {_listed(counts)}" for title, counts in zip(titles, self, strict=True))


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {what}" for what, count in counts.most_common()) or "none"
