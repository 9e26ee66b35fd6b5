"""The verb `admin.lend`: stores `[balancing] lend` in openmosix.toml, and restarts the daemon."""

import asyncio
from collections.abc import Callable
from typing import Any

from omdiscd.cluster.node import ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.toml_editing import with_keys
from omprotocol.errors import EXIT_REFUSED, EXIT_USAGE, MosixError
from omprotocol.text_files import read_for_editing


class LendingSwitch:
    """`reread` raises MosixError if the settings on disk are not valid, and blocks.  `restart` restarts the daemon."""

    def __init__(self, node: ThisNode, reread: Callable[[], object], restart: Callable[[], None]) -> None:
        self._node, self._reread, self._restart = node, reread, restart

    def register(self, verbs: Registry) -> None:
        """Add the verb."""
        verbs.add("admin.lend", self._lend, "admin")

    async def _lend(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        if not isinstance(is_on := args.get("is_on"), bool):
            raise MosixError("bad-request", "is_on must be true or false.", EXIT_USAGE)
        already = is_on == self._node.config.balancing.get("lend", False)
        await asyncio.to_thread(self._store, is_on)  # the file may differ from the settings in force
        if not already:
            self._restart()
        return {"already": already, "boot_id": self._node.boot_id}

    def _store(self, is_on: bool) -> None:
        path = self._node.paths.config_file
        self._reread()
        try:
            text = read_for_editing(path)
            changed = with_keys(text, "balancing", {"lend": is_on})
        except (OSError, ValueError) as error:
            message = f"{path} cannot be edited ({error}). Set lend in [balancing] there, and reload omdiscd."
            raise MosixError("not-stored", message, EXIT_REFUSED) from None
        with FileChanges() as changes:
            changes.write(path, changed.encode("utf-8", "surrogateescape"), 0o644)
