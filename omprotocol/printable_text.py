"""Makes text from users and other nodes safe for a terminal or a log."""

from __future__ import annotations


def printable(text: str) -> str:
    """Escape line breaks, and the characters that could control a terminal."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in text)
