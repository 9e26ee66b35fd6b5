"""Gives codes to the reasons and failures of releases 0.1.0 and 0.2.0, which send text alone.

This is the only place that reads the words of a reason.  Nothing that today's code produces passes through it.
"""

from __future__ import annotations

import functools
import re
import string
from typing import Final

from migrated.core.reasons.staying import Why
from omprotocol.reason import Reason

NOT_MOUNTED: Final = "is a POSIX message queue, or was opened in another mount namespace"
NAME_CHANGED: Final = "was renamed or replaced just then"
TRANSIENT_FAILURES: Final = (
    "Dangling connection",
    "in-flight socket",
    "task interruption",
    "with specified index",
    "si_code=",
    NAME_CHANGED,
)
"""Parts of those releases' error messages that mark a failure as transient."""
_RUNS_32_BIT: Final = "it runs a 32-bit program"
_OF_A_CHILD: Final = re.compile(r"(?:its child process ([0-9]+): )?(.*)", re.DOTALL)


def causes_of(message: str) -> list[Reason]:
    """The causes of a failure with this message, as far as they decide what is done next."""
    if any(part in message for part in TRANSIENT_FAILURES):
        return [Why.CRIU_TRANSIENT(line=message)]
    return [Why.STARTED_32_BIT()] if message.endswith(_RUNS_32_BIT) else []


def names_semaphore(why: str) -> bool:
    """Whether the recall with this explanation was for a POSIX semaphore."""
    return "/dev/shm/sem." in why


def from_text(text: str, pid: int) -> Reason:
    """The reason `text` of the process `pid`, with the code "unknown" if no sentence of today is like it."""
    parts = _OF_A_CHILD.fullmatch(text)
    assert parts is not None
    child, own = parts.groups()
    details: dict[str, int | str] = {"pid": int(child), "child": int(child)} if child else {"pid": pid}
    for why, pattern in _patterns():
        if match := pattern.fullmatch(own):
            details |= match.groupdict()
            sentence = text.removesuffix(own) + why.sentence if why.keyword else text
            return Reason(text, why.code, details, sentence, why.advice.format_map(details))
    return Reason(text, details=details, advice="Try again when that has changed.")


@functools.cache
def _patterns() -> list[tuple[Why, re.Pattern[str]]]:
    """For each reason with words of its own, the most specific first."""
    found = []
    for why in Why:
        parts = list(string.Formatter().parse(why.keyword or why.sentence))
        pattern = "".join(re.escape(words) + (f"(?P<{field}>.+?)" if field else "") for words, field, _, _ in parts)
        if length := sum(len(words) for words, *_ in parts):
            found.append((length, why, re.compile(pattern, re.DOTALL)))
    return [(why, pattern) for _, why, pattern in sorted(found, key=lambda one: -one[0])]
