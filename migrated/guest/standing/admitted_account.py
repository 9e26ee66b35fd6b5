"""Notices that a uid has changed hands under a standing jail, which was admitted by the uid's names on both nodes."""

from __future__ import annotations

import asyncio

from migrated.linux.credentials import account_name


class AdmittedAccount:
    """`name`: the account that had `uid` on this node at the admission, or ""."""

    def __init__(self, uid: int, name: str) -> None:
        self._uid, self._name = uid, name
        self.change = ""
        """Says what has changed, once `check` has found that."""

    async def check(self) -> str:
        """Ask the name service, and return `change`."""
        if (name := await asyncio.to_thread(account_name, self._uid)) != self._name:
            self.change = f"uid {self._uid} now belongs to {name or 'no account'} there"
        return self.change
