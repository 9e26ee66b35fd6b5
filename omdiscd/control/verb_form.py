"""The declaration of a control verb's arguments and result.

Each folder with verbs lists them in `FORMS` of its `verb_forms.py`, and packaging/control_reference.py makes
docs/user/control.md from those. The handlers check their arguments themselves.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple


class VerbArgument(NamedTuple):
    """One argument: its Python type, and what it means."""

    kind: object
    meaning: str
    is_required: bool = False


@dataclass(frozen=True)
class VerbForm:
    """`result` is a TypedDict, struct, dataclass or a union of those. `Annotated[type, "text"]` describes a field.

    `is_for_root`: the handler refuses all other users, whatever access the verb is registered with.
    """

    summary: str
    result: object
    arguments: Mapping[str, VerbArgument] = field(default_factory=dict)
    is_for_root: bool = False


PID = VerbArgument(int, "a process of this node", is_required=True)
NODE = VerbArgument(int, "a node; this one if 0 or absent")
