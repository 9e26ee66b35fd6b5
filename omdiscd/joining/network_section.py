"""Adds keys to the section [network] of an openmosix.toml, and leaves all else as it was written.  Pure."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping
from typing import Any

_HEADER = re.compile(r"^\ufeff?[ \t]*\[[ \t]*network[ \t]*\][^\n]*\n", re.MULTILINE)


def network_keys(text: str) -> dict[str, Any]:
    """What the section sets. Raises ValueError if `text` is not TOML."""
    return dict(_parsed(text).get("network", {}))


def with_network_keys(text: str, added: Mapping[str, Any]) -> str:
    """`text` with these keys, which it must not have yet. Raises ValueError if its layout does not allow that."""
    if not added:
        return text
    # JSON and TOML agree on the strings, numbers, booleans and lists that occur here.
    lines = "".join(f"{key} = {json.dumps(value)}  # set by mosctl join\n" for key, value in added.items())
    whole = text if not text or text.endswith("\n") else text + "\n"
    header = _HEADER.search(whole)
    changed = whole[: header.end()] + lines + whole[header.end() :] if header else f"{whole}[network]\n{lines}"
    if _parsed(changed) != _parsed(text) | {"network": network_keys(text) | dict(added)}:
        raise ValueError("the keys did not end up in [network]")
    return changed


def _parsed(text: str) -> dict[str, Any]:
    return tomllib.loads(text.removeprefix("\ufeff"))
