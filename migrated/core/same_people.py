"""The setting `[accounts] same_people`: which users of other nodes count as this node's accounts.  Pure.

Any other ordinary user of another node is a stranger here, since a uid and a name prove nothing between two machines.
"""

from typing import Annotated

import msgspec

SamePeople = bool | Annotated[tuple[str, ...], msgspec.Meta(max_length=1024)]
"""All accounts, none, or those with these names."""


def is_same_person(declared: SamePeople, name_there: str, name_here: str) -> bool:
    """Whether a uid is one person's on two nodes, given its name on each: "" where it has no account."""
    is_declared = declared if isinstance(declared, bool) else name_here in declared
    return is_declared and name_there == name_here != ""
