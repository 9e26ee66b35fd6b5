"""Makes text from users and other nodes safe for a terminal, a log or a shell."""

import os
import shlex


def printable(text: str) -> str:
    """Escape line breaks, and the characters that could control a terminal."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in text)


def shell_word(text: str) -> str:
    """A printable word that gives exactly this name when it is pasted into bash or zsh."""
    if text.isprintable():
        return shlex.quote(text)
    plain = (c if c.isprintable() and c not in "\\'!" else _octal(c) for c in text)
    return f"$'{''.join(plain)}'"


def _octal(character: str) -> str:
    return "".join(f"\\{byte:03o}" for byte in os.fsencode(character))
