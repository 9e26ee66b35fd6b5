"""Changes every string in plain data, for the codecs that cannot carry all names.  Pure."""

from collections.abc import Callable
from typing import Any


def map_strings(value: Any, change: Callable[[str], str]) -> Any:
    """A copy of `value` with changed strings and keys.  Lists become tuples."""
    match value:
        case str():
            return change(value)
        case list() | tuple():
            return tuple(map_strings(item, change) for item in value)
        case dict():
            return {map_strings(key, change): map_strings(item, change) for key, item in value.items()}
    return value
