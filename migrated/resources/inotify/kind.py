"""inotify watches on home's files.  Events at home are replayed on the host, so that its kernel reports them too."""

from __future__ import annotations

from migrated.linux.clock import now
from migrated.linux.seccomp_notify import WATCH, InterceptedCall
from migrated.mfs.server.inotify_backlog import InotifyBacklog
from migrated.probe.maps import read_status
from migrated.probe.status import descendants
from migrated.ptrace.freezer import Freezer
from migrated.resources.inotify.watches import GuestWatches
from migrated.resources.interface import (
    Departure,
    FileServerArguments,
    Guest,
    GuestSide,
    Home,
    HomeSide,
    Resource,
    Session,
)


class HomeInotify(HomeSide):
    """Tracks the events that the deputies' inotify instances keep collecting, so that the body gets none twice."""

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._backlog = InotifyBacklog()

    def take(self, freezer: Freezer) -> None:
        self._backlog = InotifyBacklog.take(one.facts.pid for one in self.home.tree.all_processes)

    def file_server_arguments(self, session: Session) -> FileServerArguments:
        pids = [self.home.pid, *descendants(self.home.pid)]
        return {"old_events": InotifyBacklog.take(pids, is_news=not self.home.local_pids())}

    def poll(self) -> None:
        session = self.home.session
        self._backlog.look(now(), is_served=session is None or session.has_file_server)

    def close(self) -> None:
        self._backlog.close()


class GuestInotify(GuestSide):
    """Runs the event replayer.  Does nothing for a local guest, which watches home's files directly."""

    syscalls = (WATCH,)

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._watches = GuestWatches()
        self._is_served = guest.spec.root == "mfs"

    async def run(self) -> None:
        if self._is_served:
            await self._watches.run(self.guest.body, self.guest.jail.pids)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if not self._is_served or int(read_status(call.tid)["Tgid"]) not in self.guest.jail.pids():  # e.g. CRIU
            return False
        self._watches.take(listener, call)
        return True

    @property
    def is_busy(self) -> bool:
        return self._watches.is_busy

    async def save(self, departure: Departure) -> None:
        await self._watches.catch_up()

    def close(self) -> None:
        self._watches.close()


INOTIFY = Resource("inotify", home=HomeInotify, guest=GuestInotify)
