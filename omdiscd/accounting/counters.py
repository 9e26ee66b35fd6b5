"""The counters of one node. Pure.

A move or a loss is counted by the home node of the process, CPU time and placed processes by the node that they ran on.
Nothing is counted twice, so the rows of all nodes can simply be added up.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

MAX_ROWS = 2000
"""Keeps the answer to another node within one frame. Further rows are added up in `OTHERS`."""


class CounterKey(NamedTuple):
    """Processes of user `uid` from node `home`; `node` is the destination or the host, 0 if there was none."""

    uid: int
    home: int
    node: int


OTHERS = CounterKey(-1, 0, 0)


class CounterRow(msgspec.Struct):
    """The counts for the processes of user `uid` from node `home` on `node`. `failures` is by error code.

    `recovered`, `lost`: the jobs that went on at home after the loss of `node`, and those that were killed.
    """

    uid: int
    home: int
    node: int
    moves: int = 0
    failures: dict[str, int] = {}
    cpu_s: float = 0.0
    placed: int = 0
    recovered: int = 0
    lost: int = 0


class Snapshot(msgspec.Struct):
    """The counters as stored. `since`: Unix time; `charged`: CPU seconds counted so far, by migration id of a guest."""

    since: float
    rows: list[CounterRow] = []
    charged: dict[str, float] = {}
    placed: dict[str, int] = {}
    """The jobs counted so far, by the id of their standing jail."""


class Counters:
    """Counters that only grow. `changes` grows with them, so that a caller knows when to store them."""

    def __init__(self, stored: Snapshot) -> None:
        self._since = stored.since
        self._rows = {CounterKey(row.uid, row.home, row.node): row for row in stored.rows}
        self._charged = stored.charged
        self._placed = stored.placed
        self.changes = 0

    def count_move(self, key: CounterKey, failure: str = "") -> None:
        """Count one move, or one that failed with the error code `failure`."""
        row = self._row(key)
        if failure:
            row.failures[failure] = row.failures.get(failure, 0) + 1
        else:
            row.moves += 1

    def count_loss(self, key: CounterKey, *, is_recovered: bool) -> None:
        """Count one job whose host was lost."""
        row = self._row(key)
        if is_recovered:
            row.recovered += 1
        else:
            row.lost += 1

    def charge(self, guests: Mapping[str, tuple[CounterKey, float]]) -> None:
        """Count new CPU time. `guests`: all guests by migration id, with their CPU seconds since they arrived."""
        before, self._charged = self._charged, {}
        for name, (key, cpu_s) in guests.items():
            counted_s = before.get(name, 0.0)
            if cpu_s > counted_s:
                self._row(key).cpu_s += cpu_s - counted_s
            self._charged[name] = max(cpu_s, counted_s)

    def count_placed(self, jails: Mapping[str, tuple[CounterKey, int]]) -> None:
        """Count new placed processes. `jails`: all standing jails by id, with the number of jobs that they have run."""
        before, self._placed = self._placed, {}
        for name, (key, jobs) in jails.items():
            counted = before.get(name, 0)
            if jobs > counted:
                self._row(key).placed += jobs - counted
            self._placed[name] = max(jobs, counted)

    def snapshot(self) -> Snapshot:
        """The present state; it shares its rows with the counters."""
        return Snapshot(self._since, list(self._rows.values()), self._charged, self._placed)

    def _row(self, key: CounterKey) -> CounterRow:
        self.changes += 1
        if key not in self._rows and len(self._rows) >= MAX_ROWS:
            key = OTHERS
        return self._rows.setdefault(key, CounterRow(*key))
