"""Decides whether some undisturbed run of a batch, with the same kills, could have given what was seen.  Pure."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise, takewhile
from operator import eq
from typing import NamedTuple

from tests.soak.combinations.batches.kinds import WORKERS, BatchKind, Files, part_of, states

NOT_STARTED = 125
"""The status of mosrun when it has not started its program, as when an overloaded daemon does not answer."""


class Exit(NamedTuple):
    """The end of one run of a worker."""

    status: int
    """As the shell has it: 128 more than the number of a signal."""
    files: Files
    """As they were when its parent had seen the exit.  Only the worker's own part counts."""
    signals: frozenset[int] = frozenset()
    """Those that were sent to it.  The crash of its host counts as SIGKILL."""


class Look(NamedTuple):
    """What "wc", "cp" or "tail" has made of the watched file; None if there was no such file."""

    command: str
    output: bytes | None

    def fits(self, data: bytes | None) -> bool:
        if data is None or self.output is None or self.command != "wc":
            return self.output == data
        return int(self.output.split()[0]) == data.count(b"\n")


class Seen(NamedTuple):
    exits: Mapping[str, Sequence[Exit]]
    """For each worker, in order.  A run that was killed or not started is followed by another."""
    files: Files
    """At the very end, when the host is back and has no job any more."""
    looks: Sequence[Look] = ()
    """In order, except that a `tail -f` spans the others."""
    messages: Sequence[str] = ()
    """The lines on the standard error of the jobs and of `tail`."""


def differences(kind: BatchKind, seen: Seen) -> list[str]:
    """What no undisturbed run could have given; empty if all is right."""
    found = [f"on standard error: {line}" for line in seen.messages if not line.startswith("mosrun: ")]
    histories = {}
    for worker in ("", *WORKERS):
        try:
            histories[worker] = history = _history(kind, worker, seen.exits.get(worker, ()))
        except _Impossible as error:
            found.append(str(error))
            continue
        when = f"after the last exit of {worker}" if worker in seen.exits else "made by no job"
        found += [f"{when}: {change}" for change in _changes(history[-1], part_of(kind, worker, seen.files))]
    if kind.shared:
        lines = (_data(seen.files, kind.shared) or b"").splitlines(keepends=True)
        found += _wrong_looks(seen.looks, [b"".join(lines[:count]) for count in range(len(lines) + 1)])
        found += _reordered(kind, seen)
    elif "a" in histories:
        found += _wrong_looks(seen.looks, [_data(files, kind.watched) for files in histories["a"]])
    return found


class _Impossible(Exception):
    """A run has ended as no undisturbed one can."""


def _history(kind: BatchKind, worker: str, exits: Sequence[Exit]) -> list[Files]:
    """Every state of the worker's files, up to its last exit.  Raises _Impossible."""
    history = [part_of(kind, worker, kind.first_files)]
    for run, one in enumerate(exits, 1):
        which = f"run {run} of {worker}, status {one.status}"
        if one.status not in (0, NOT_STARTED) and one.status - 128 not in one.signals:
            raise _Impossible(f"{which}: nothing explains that status")
        possible, left = list(states(kind, worker, run, history[-1])), part_of(kind, worker, one.files)
        allowed = {0: possible[-1:], NOT_STARTED: [possible[1 if kind.name == "table" else 0]]}.get(
            one.status, possible
        )
        if left not in allowed:
            nearest = min((_changes(state, left) for state in allowed), key=lambda changes: len("".join(changes)))
            raise _Impossible(f"{which}: {'; '.join(nearest)}")
        history += possible[: len(possible) - possible[::-1].index(left)]  # a rewritten file is empty many times
    return history


def _wrong_looks(looks: Sequence[Look], versions: Sequence[bytes | None]) -> Iterator[str]:
    """Each look must fit a version of the file, and none an earlier one than the look before it."""
    reached = 0
    for look in looks:
        first = 0 if look.command == "tail" else reached
        fitting = next((at for at in range(first, len(versions)) if look.fits(versions[at])), None)
        if fitting is None:
            yield f"{look.command} saw {look.output!r}, which the file cannot have had at that time"
        elif look.command != "tail":
            reached = fitting


def _reordered(kind: BatchKind, seen: Seen) -> Iterator[str]:
    """The shared file only grows, also in the lines of the other worker."""
    exits = [one.files for runs in seen.exits.values() for one in runs]
    versions = sorted((_data(files, kind.shared) or b"" for files in exits), key=len)
    for earlier, later in pairwise([*versions, _data(seen.files, kind.shared) or b""]):
        if not later.startswith(earlier):
            yield f"{kind.shared} has not only grown: {_contrast(later, earlier)}"


def _data(files: Files, path: str) -> bytes | None:
    return files[path].data if path in files else None


def _changes(right: Files, found: Files) -> list[str]:
    changes = [f"{path} is missing" for path in sorted(right.keys() - found.keys())]
    changes += [f"{path} is too many" for path in sorted(found.keys() - right.keys())]
    for path in sorted(right.keys() & found.keys()):
        wanted, entry = right[path], found[path]
        if entry.data != wanted.data:
            changes.append(f"{path} has {_contrast(entry.data or b'', wanted.data or b'')}")
        if entry.mode != wanted.mode:
            changes.append(f"{path} has the mode {entry.mode:o} instead of {wanted.mode:o}")
        if entry.attributes != wanted.attributes:
            changes.append(f"{path} has the attributes {dict(entry.attributes)} instead of {dict(wanted.attributes)}")
    return changes


def _contrast(found: bytes, right: bytes) -> str:
    same = sum(1 for _ in takewhile(bool, map(eq, found, right)))
    start = found.rfind(b"\n", 0, same) + 1
    return f"{found[start : start + 80]!r} instead of {right[start : start + 80]!r} from byte {start}"
