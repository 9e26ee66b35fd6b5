"""The factor by which a slow machine stretches every time-out: `[timeouts] scale` in openmosix.toml.

The daemon, its helper processes and the commands each read it once, when they start.  A file that cannot be used
counts as 1 here; the daemon checks the whole file and reports it.
"""

import functools

from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.text_files import read_text

SCALE_MAX = 100


@functools.cache
def scale() -> int:
    """The configured factor, 1 to SCALE_MAX."""
    try:
        text = read_text(Paths.from_environment().config_file, "bad-config")
    except OSError, MosixError:
        return 1
    return scale_in(text)


def scale_in(configuration: str) -> int:
    """The factor that the text of an openmosix.toml sets; 1 if it sets no valid one."""
    if "timeouts" not in configuration:
        return 1
    from omprotocol.toml_text import parse_toml  # would add several milliseconds to the start of every command

    try:
        factor = parse_toml(configuration)["timeouts"]["scale"]
    except ValueError, KeyError, TypeError:
        return 1
    return factor if type(factor) is int and 1 <= factor <= SCALE_MAX else 1


def scaled[Seconds: (int, float)](seconds: Seconds) -> Seconds:
    """Return a timeout multiplied by `scale()`. Not for polling intervals or cache lifetimes."""
    return seconds * scale()
