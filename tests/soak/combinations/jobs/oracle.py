"""Decides whether a job has done each item exactly once, or else its user was told.  Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tests.soak.combinations.jobs.program.worker import HOME

_ITEM = re.compile(rf"(item|{HOME}|\d+)-\d+")
_SHOWN = 6


class Outcome(NamedTuple):
    status: int
    done: Sequence[str]
    """The items that the job says it has done."""
    found: Sequence[str]
    """Those in the files of its task."""
    copied: Sequence[str] | None = None
    """Those that have passed through the workers' trees, if these copy them."""
    messages: Sequence[str] = ()
    """The lines of its standard output and error."""
    lost: frozenset[int] = frozenset()
    """The workers of which openMosix has said that they cannot go on."""
    crashed: frozenset[int] = frozenset()
    """The workers that may have been on a host when it crashed."""
    is_signalled: bool = False
    """Whether its user has interrupted or killed it, or one of its workers."""


def differences(outcome: Outcome) -> list[str]:
    """What is wrong; empty if all is right.

    Only a crash may lose a worker.  Then, and after a signal, the job may fail, with items that it has not reported.
    Even so, what it has reported must be there, and nothing twice.
    """
    done, found = Counter(outcome.done), Counter(outcome.found)
    wrong = _some("workers were lost without a crash", map(str, outcome.lost - outcome.crashed))
    wrong += _some(f"of {done.total()} items are missing", done - found)
    wrong += _some("items are repeated", _repeated(outcome.found))
    wrong += _some("rows are damaged", (repr(row) for row in found if not _ITEM.fullmatch(row)))
    wrong += _some("copies are repeated", _repeated(outcome.copied or ()))
    if outcome.is_signalled or (outcome.lost and outcome.status):
        return wrong
    if outcome.status:
        wrong.append(f"nothing explains its status {outcome.status}")
    wrong += _some("items were never reported as done", found.keys() - done.keys())
    if outcome.copied is not None:
        of_workers = {item for item in done if not item.startswith(HOME)}
        wrong += _some("copies are missing or too many", of_workers ^ set(outcome.copied))
    return wrong + [f"it has said: {line}" for line in outcome.messages if not line.startswith("mosrun: ")]


def _repeated(items: Iterable[str]) -> list[str]:
    return [item for item, count in Counter(items).items() if count > 1]


def _some(what: str, items: Iterable[str]) -> list[str]:
    names = sorted(items)
    return [f"{len(names)} {what}: {' '.join(names[:_SHOWN])}{' ...' * (len(names) > _SHOWN)}"] if names else []
