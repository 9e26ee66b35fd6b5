"""Sets keys in a section of an openmosix.toml, such as [network], and leaves all else as it was written.  Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from omprotocol.toml_text import parse_toml


def network_keys(text: str) -> dict[str, Any]:
    """What [network] sets. Raises ValueError if `text` is not TOML."""
    return section_keys(text, "network")


def with_network_keys(text: str, added: Mapping[str, Any]) -> str:
    """`text` with these keys in [network], which must not have them yet. Raises ValueError."""
    if network_keys(text).keys() & added.keys():
        raise ValueError("[network] has one of the keys")
    return with_keys(text, "network", added)


def section_keys(text: str, section: str) -> dict[str, Any]:
    """What the section sets. Raises ValueError if `text` is not TOML."""
    return dict(_parsed(text).get(section, {}))


def with_keys(text: str, section: str, wanted: Mapping[str, Any]) -> str:
    """`text` with these keys, in place of their present lines. Raises ValueError if its layout does not allow that."""
    if not wanted:
        return text
    # JSON and TOML agree on the strings, numbers, booleans and lists that occur here.
    lines = "".join(f"{key} = {json.dumps(value)}  # set by mosctl\n" for key, value in wanted.items())
    whole = text if not text or text.endswith("\n") else text + "\n"
    for key in wanted.keys() & section_keys(text, section).keys():
        whole = re.sub(rf"^[ \t]*{key}[ \t]*=.*\n", "", whole, count=1, flags=re.MULTILINE)
    header = re.search(rf"^\ufeff?[ \t]*\[[ \t]*{section}[ \t]*\][^\n]*\n", whole, re.MULTILINE)
    changed = whole[: header.end()] + lines + whole[header.end() :] if header else f"{whole}[{section}]\n{lines}"
    if _parsed(changed) != _parsed(text) | {section: section_keys(text, section) | dict(wanted)}:
        raise ValueError(f"the keys did not end up in [{section}]")
    return changed


def _parsed(text: str) -> dict[str, Any]:
    return parse_toml(text.removeprefix("\ufeff"))
