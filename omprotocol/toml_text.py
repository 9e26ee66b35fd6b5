"""Parses the text of openmosix.toml within limits.  Every reader of that file uses this module.  Pure."""

import re
import tomllib
from typing import Any, Final

_LIMITS: Final = {"key": (1000, "keys, sections and lists"), "entry": (10_000, "entries in lists")}
"""By the group of _TOKEN that is counted.  A file that sets every key has under 200 of the first kind.

The cost of `tomllib` is quadratic in the parts of a dotted key, so the limits apply before it parses.
"""
_TOKEN: Final = re.compile(
    r"#[^\n]*"
    r'|"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?"
    r"|(?P<key>[=.\[{])|(?P<entry>,)",
    re.DOTALL,
)


def parse_toml(text: str) -> dict[str, Any]:
    """The tables of the text.  Raises ValueError, whose message may end with "(at line N ...)"."""
    counts = dict.fromkeys(_LIMITS, 0)
    for token in _TOKEN.finditer(text):
        if kind := token.lastgroup:  # not a comment or a string
            counts[kind] += 1
            limit, what = _LIMITS[kind]
            if counts[kind] > limit:
                line = text.count("\n", 0, token.start()) + 1
                raise ValueError(f"more than {limit} {what} (at line {line})")
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("nested too deeply") from None
