"""`Reason`, a cause as a value: a stable code with details, and the words that were made from them."""

from collections.abc import Mapping
from typing import Final

UNKNOWN: Final = "unknown"
"""The code of a reason that is only text."""
HOME_HAD_ROOM: Final = "home-had-room"
"""The code by which `mostime` knows the runs that stayed only because too few ran at once."""


class Reason(str):
    """Programs decide by `code` and `details`, never by the words.

    As a string it is what the `cantmove` file and the JSON field `reasons` show: a keyword of openMosix if there is
    one, otherwise the same as `sentence`.  `advice` is a sentence for the user, and may be empty.
    """

    code: str
    details: Mapping[str, int | str]
    sentence: str
    advice: str

    def __new__(
        cls,
        text: str,
        code: str = UNKNOWN,
        details: Mapping[str, int | str] | None = None,
        sentence: str = "",
        advice: str = "",
    ) -> Reason:
        self = super().__new__(cls, text)
        self.code, self.details, self.sentence, self.advice = code, details or {}, sentence or text, advice
        return self

    def to_wire(self) -> dict[str, object]:
        """One entry of the JSON field `causes`."""
        details = {key: as_utf8(value) if isinstance(value, str) else value for key, value in self.details.items()}
        words = {"text": as_utf8(self), "sentence": as_utf8(self.sentence), "advice": as_utf8(self.advice)}
        return {"code": self.code, "details": details, **words}

    @staticmethod
    def from_wire(cause: object) -> Reason:
        """The reason that another process sent; what is missing or ill-typed is left out."""
        fields = cause if isinstance(cause, dict) else {}
        words = {key: value for key, value in fields.items() if isinstance(value, str)}
        sent = details if isinstance(details := fields.get("details"), dict) else {}
        return Reason(
            words.get("text", ""),
            words.get("code", UNKNOWN),
            {str(key): value for key, value in sent.items() if isinstance(value, int | str)},
            words.get("sentence", ""),
            words.get("advice", ""),
        )


NO_REASON: Final = Reason("", "")
"""False, and equal to the empty string."""


def as_reason(why: str) -> Reason:
    """`why` itself if it is a `Reason`, otherwise one with the code UNKNOWN."""
    return why if isinstance(why, Reason) else Reason(why)


def reworded(why: str, text: str) -> Reason:
    """The same cause in other words, such as a sentence that quotes it."""
    cause = as_reason(why)
    return Reason(text, cause.code, cause.details, advice=cause.advice)


def as_utf8(text: str) -> str:
    """Escape file names that are not UTF-8, which neither JSON nor msgpack can carry."""
    return text.encode("utf-8", "backslashreplace").decode("utf-8")


def as_text(value: object) -> str:
    """An `enc_hook` for msgspec, which cannot encode a subclass of str.  Raises TypeError for other types."""
    if isinstance(value, Reason):
        return as_utf8(value)
    raise TypeError(f"{type(value).__name__} cannot be encoded")
