"""Where this machine's kernel sends core dumps.  See core(5)."""

from pathlib import Path
from typing import Final

NO_DUMP_LIMIT: Final = 1
"""The only RLIMIT_CORE with which a process dumps its core neither to a file nor to a program."""


def core_pattern() -> str:
    """The name of a file, or "|" and a program, or "@" and a socket."""
    return Path("/proc/sys/kernel/core_pattern").read_text(errors="replace").strip()


def has_core_program() -> bool:
    """Whether a program gets them."""
    return core_pattern().startswith("|")
