"""Puts reasons against a move together for a message: those of a child, several in one line, and the advice.  Pure."""

from collections.abc import Iterable, Sequence

from migrated.core.reasons.staying import EXPLAINING, LASTING
from omprotocol.reason import NO_REASON, Reason, as_reason

_SHOWN = 4


def of_child(pid: int, reason: Reason, lead: str = "its child process") -> Reason:
    """The reason of the descendant `pid`, as a reason of the tree's root."""
    prefix, details = f"{lead} {pid}: ", {**reason.details, "child": pid}
    return Reason(prefix + reason, reason.code, details, prefix + reason.sentence, reason.advice)


def distinct(reasons: Iterable[Reason]) -> list[Reason]:
    """Each reason once, also of those that share a keyword."""
    return list(dict.fromkeys(reasons))


def decisive(reasons: Sequence[Reason]) -> Reason:
    """The reason whose advice is given.  Advice about another would be in vain while a lasting one remains.

    A later reason may also say what prevents the first one.
    """
    overruling = (reason for codes in (LASTING, EXPLAINING) for reason in reasons if reason.code in codes)
    return next(overruling, reasons[0])


def listed(reasons: Sequence[str]) -> Reason:
    """The first few reasons in one line, with the decisive one's code: a thousand sockets can give a thousand."""
    if not reasons:
        return NO_REASON
    typed, more = [as_reason(reason) for reason in reasons], len(reasons) - _SHOWN
    text = ", ".join([*(one.sentence for one in typed[:_SHOWN]), *([f"and {more} more"] if more > 0 else [])])
    first = decisive(typed)
    return Reason(text, first.code, first.details, advice=first.advice)
