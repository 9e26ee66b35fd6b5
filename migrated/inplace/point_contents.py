"""What a recovery point cannot hold, because a recovery could not set its state at home back."""

from collections.abc import Collection
from typing import Final

from migrated.core.dormant_memory import placeholder_number
from migrated.probe.fds import COUNTER, SET, SIGNALS, TIMER
from migrated.probe.maps import Mapping
from migrated.ptrace.process_state import BodyState, OpenFile

_EVENT_DESCRIPTORS: Final = frozenset({COUNTER, SET, SIGNALS, TIMER})
_MASTERS: Final = ("/dev/ptmx", "/dev/pts/ptmx")
_WITHOUT_STATE: Final = frozenset(f"/dev/{name}" for name in ("null", "zero", "full", "random", "urandom"))


def lacking_in(states: Collection[BodyState]) -> str:
    """The first such descriptor or mapping of a stopped tree, in words for the user; "" if it has none."""
    lacking = [_lacking_descriptor(file) for state in states for file in state.files]
    lacking += [lacking_mapping(one, state) for state in states for one in state.mappings]
    return next(filter(None, lacking), "")


def _lacking_descriptor(file: OpenFile) -> str:
    match file.kind:
        case "file" | "directory" | "pipe":
            return ""
        case "tty":
            return "pseudo terminal" if file.link in _MASTERS else ""
        case "device":
            return "" if file.link in _WITHOUT_STATE else file.link
        case "anonymous":
            return "" if file.link in _EVENT_DESCRIPTORS else file.link
    return file.kind


def lacking_mapping(mapping: Mapping, state: BodyState | None) -> str:
    """The same for one mapping.  `state`: that of its process, if it has been captured."""
    may_write = "w" in mapping.flags or (state is not None and state.wishes.may_write(mapping.start))
    is_lacking = mapping.is_shared and may_write and not mapping.is_shared_anonymous
    return f"shared mapping of {mapping.name}" if is_lacking and placeholder_number(mapping.name) is None else ""
