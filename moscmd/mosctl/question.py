"""Asks the user at a terminal for consent."""

import sys


def is_on_terminal() -> bool:
    """Whether a person can see a question and answer it."""
    return bool(sys.stdin) and sys.stdin.isatty() and sys.stderr.isatty()


def agrees(question: str) -> bool:
    """Ask on standard error, and wait for the answer.  Anything but yes means no."""
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")
