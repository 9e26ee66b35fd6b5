"""The identity of files in the home shim: reports home's numbers, and switches the translation off on return."""

import contextlib
from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import Final

from migrated.core.devices import Identities
from migrated.core.reasons.staying import Why
from migrated.inplace.restore_tree import TreeRestore
from migrated.probe.maps import read_layout
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.freezer import Freezer
from migrated.resources.identity.call_hooks import update_table
from migrated.resources.identity.identities import describe_home
from migrated.resources.identity.messages import UnhookedCode
from migrated.resources.identity.signal_handlers import library_with_interrupting_handler, unprotected
from migrated.resources.identity.unhooked_programs import bypasses_hooks
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import Prepare
from omprotocol.timeouts import scaled

_FREEZE_TIMEOUT_S: Final = scaled(10.0)


class HomeIdentity(HomeSide):
    _code = UnhookedCode()

    def inject(self, freezer: Freezer) -> None:
        self._code = UnhookedCode(any(bypasses_hooks(pid, read_layout(pid)) for pid in self.home.pids))
        if unprotected(self.home.pids):
            library = library_with_interrupting_handler(self.home.pids, freezer)
            freezer.freeze(_FREEZE_TIMEOUT_S)
            until_asleep(freezer.tree)
            if library:
                raise CannotMove(self.home.pid, [Why.INTERRUPTING_HANDLER(library=library)])

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(describe_home(self.home.run_dir))
        prepare.add(self._code)

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        return contextlib.nullcontext(_Returning(self.home, back))


class _Returning(ReturnSide):
    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        for tracee in restore.held.values():
            update_table(tracee, Identities())
