"""The setting `accept_other_accounts`: whose guests may have the uid of another account of the host.  Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Annotated, Final

import msgspec

NAMES_MAX: Final = 1024
AcceptedAccounts = bool | Annotated[tuple[str, ...], msgspec.Meta(max_length=NAMES_MAX)]
"""All, none, or the names of accounts that may share a uid with each other."""


def accepts(accepted: AcceptedAccounts, names: Collection[str]) -> bool:
    """Whether the accounts with these names may share a uid."""
    return accepted if isinstance(accepted, bool) else bool(names) and set(names) <= set(accepted)
