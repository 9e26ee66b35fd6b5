"""Notices that a uid has changed hands under a standing jail whose jobs run as a declared account."""

import asyncio

from migrated.linux.credentials import account_name


class AdmittedAccount:
    """`name`: that account, which had `uid` at the admission; "" if there is none to watch."""

    def __init__(self, uid: int, name: str) -> None:
        self._uid, self._name = uid, name
        self.change = ""
        """Says what has changed, once `check` has found that."""

    async def check(self) -> str:
        """Ask the name service, and return `change`."""
        if self._name and (name := await asyncio.to_thread(account_name, self._uid)) != self._name:
            self.change = f"uid {self._uid} now belongs to {name or 'no account'} there"
        return self.change
