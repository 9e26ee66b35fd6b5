"""A ring buffer of recent decisions with their inputs, which can be dumped for a bug report and replayed."""

from collections import deque
from typing import Literal

import msgspec

from balancer.decide import Decision
from balancer.facts import Hold, MoveTo, Stay, View
from omprotocol.reason import as_text

KEPT = 64


class MoveOutcome(msgspec.Struct, frozen=True):
    """The result of a decision to move. "asking" and "moving" are not final."""

    state: Literal["asking", "refused", "moving", "moved", "failed", "dropped"]
    text: str


class RingEntry(msgspec.Struct):
    """A decision; `outcome` is None unless it is a move that was begun."""

    decision: Decision
    outcome: MoveOutcome | None = None


class DecisionRing:
    """Keeps the recent decisions to move or suspend a process, and the latest decision of any kind."""

    def __init__(self, kept: int = KEPT) -> None:
        self._moves: deque[RingEntry] = deque(maxlen=kept)
        self.last: Decision | None = None

    def add(self, decision: Decision) -> None:
        """Remember a decision."""
        self.last = decision
        if not isinstance(decision.choice, Stay):
            self._moves.append(RingEntry(decision))

    def note(self, move: MoveTo, outcome: MoveOutcome) -> None:
        """Record the outcome of the decision that chose `move`, if it is still in the ring."""
        for entry in reversed(self._moves):
            if entry.decision.choice is move:
                entry.outcome = outcome
                return

    def last_about(self, pid: int) -> RingEntry | None:
        """The last decision to move or suspend this process."""
        for entry in reversed(self._moves):
            choice = entry.decision.choice
            if not isinstance(choice, Stay) and choice.pid == pid:
                return entry
        return None

    def decisions(self) -> list[Decision]:
        """The recorded decisions, oldest first."""
        return [entry.decision for entry in self._entries()]

    def plain(self) -> list[dict[str, object]]:
        """The ring as JSON-compatible values, which `load_dump` reads back."""
        return [_plain(one.decision) | {"outcome": msgspec.to_builtins(one.outcome)} for one in self._entries()]

    def _entries(self) -> list[RingEntry]:
        kept = list(self._moves)
        if self.last is not None and (not kept or kept[-1].decision is not self.last):
            kept.append(RingEntry(self.last))
        return kept


def _plain(decision: Decision) -> dict[str, object]:
    kind = {MoveTo: "move", Hold: "hold", Stay: "stay"}[type(decision.choice)]
    return {
        "at": decision.at,
        "seed": decision.seed,
        "view": msgspec.to_builtins(decision.view, enc_hook=as_text),
        "kind": kind,
        "choice": msgspec.to_builtins(decision.choice, enc_hook=as_text),
    }


class _Dump(msgspec.Struct):
    decisions: list[dict[str, object]]


class _Answer(msgspec.Struct):
    data: _Dump


_KINDS: dict[str, type[MoveTo] | type[Hold] | type[Stay]] = {"move": MoveTo, "hold": Hold, "stay": Stay}


def load_dump(data: bytes) -> list[Decision]:
    """Parse the output of `mosctl --json decisions`. Raises msgspec.MsgspecError for other input."""
    decisions: list[Decision] = []
    for item in msgspec.json.decode(data, type=_Answer).data.decisions:
        kind = _KINDS.get(str(item.get("kind")))
        if kind is None:
            raise msgspec.ValidationError(f"unknown kind of decision {item.get('kind')!r}")
        view = msgspec.convert(item.get("view"), View)
        choice = msgspec.convert(item.get("choice"), kind)
        at = msgspec.convert(item.get("at"), float, strict=False)
        decisions.append(Decision(view, msgspec.convert(item.get("seed"), int), at, choice))
    return decisions
