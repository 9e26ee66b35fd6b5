"""The base of the tables of reasons."""

import enum
from collections.abc import Iterable

from omprotocol.reason import Reason


class Catalog(enum.Enum):
    """A member is a sentence, then advice and a keyword of openMosix if there are any.  Calling it makes a `Reason`.

    The member's name is the code in JSON output, and must stay.  The words may change.  The fields in them are the
    reason's details.
    """

    def __init__(self, sentence: str, advice: str = "", keyword: str = "") -> None:
        self.sentence = sentence
        self.advice = advice
        self.keyword = keyword

    @property
    def code(self) -> str:
        return self.name.lower().replace("_", "-")

    def __call__(self, **details: int | str) -> Reason:
        text = self.sentence.format_map(details)
        return Reason(self.keyword or text, self.code, details, text, self.advice.format_map(details))

    def is_among(self, reasons: Iterable[str]) -> bool:
        """Whether one of `reasons` has this code."""
        return any(isinstance(reason, Reason) and reason.code == self.code for reason in reasons)
