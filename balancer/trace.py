"""The trace of a decision, for `explain`.

When given a `Trace`, the deciding code records a term for every filter and figure. A decision must never depend on the
trace.
"""

import msgspec


class Term(msgspec.Struct, frozen=True, gc=False):
    """One trace record: the step, the process and node it concerns (0 = none), a text and an optional value."""

    step: str
    pid: int
    node: int
    text: str
    value: float | None = None


class Trace:
    """Collects terms in the order in which they were weighed."""

    def __init__(self) -> None:
        self.terms: list[Term] = []

    def note(self, step: str, text: str, *, pid: int = 0, node: int = 0, value: float | None = None) -> None:
        """Append a term."""
        self.terms.append(Term(step, pid, node, text, value))
