"""The ways to write a node: its number in decimal or hexadecimal, one of its addresses, or its host name.

This module knows only the syntax; the daemon maps addresses and names to nodes. Pure.
"""

import re

_DECIMAL = re.compile(r"[0-9]{1,12}")
_HEXADECIMAL = re.compile(r"0[xX][0-9a-fA-F]{1,12}")
_HOST = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,252}")


def parse_number(text: str) -> int | None:
    """The value of `3` or of `0x0003`, as showmap prints it; None for anything else. The range is not checked."""
    if _DECIMAL.fullmatch(text):
        return int(text)
    return int(text, 16) if _HEXADECIMAL.fullmatch(text) else None


def is_host(text: str) -> bool:
    """Whether `text` has the form of an IPv4 address or a host name."""
    return _HOST.fullmatch(text) is not None and not text.isdecimal() and parse_number(text) is None


def announced_name(host_name: str) -> str:
    """A host name as nodes announce it: the first label, in lower case, with `-` for what is no letter or digit."""
    return re.sub(r"[^a-z0-9-]", "-", host_name.partition(".")[0].lower())[:63]
