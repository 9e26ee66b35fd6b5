"""Sets keys in a section of an openmosix.toml, such as [network], and leaves all else as it was written.  Pure."""

from collections.abc import Mapping
from typing import Any

from omprotocol.toml_text import parse_toml

_MARK = "\ufeff"
"""The byte order mark."""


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
    if not isinstance(keys := _parsed(text).get(section, {}), dict):
        raise ValueError(f"{section} is not a section")
    return keys


def with_keys(text: str, section: str, wanted: Mapping[str, Any]) -> str:
    """`text` with these keys, in place of their present values. Raises ValueError."""
    import tomlkit  # the daemon edits its settings rarely, and would carry this for good

    if not wanted:
        return text
    expected = _parsed(text) | {section: section_keys(text, section) | dict(wanted)}
    document = tomlkit.parse(plain := text.removeprefix(_MARK))
    table = document.setdefault(section, tomlkit.table())
    for key, value in wanted.items():
        has_own_line = isinstance(table, tomlkit.items.Table)
        table[key] = tomlkit.item(value).comment("set by mosctl") if has_own_line else value
    changed = text.removesuffix(plain) + tomlkit.dumps(document)
    if _parsed(changed) != expected:
        raise ValueError(f"the keys did not end up in [{section}]")
    return changed


def _parsed(text: str) -> dict[str, Any]:
    return parse_toml(text.removeprefix(_MARK))
