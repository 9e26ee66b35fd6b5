"""Passes the lock requests of a standing jail's file server to the jobs whose deputies take record locks."""

from msgspec.structs import replace

from migrated.core.file_locks import LockOperation, LockReply, LockRequest
from migrated.mfs.server.lock_channel import LockChannel, or_failure
from migrated.resources.interface.placed_home import DeputyLockers


class LockRouter:
    """Create it before forking the server, which needs `channel.server_end`.  Close `channel` in the end."""

    def __init__(self) -> None:
        self.lockers: DeputyLockers = {}
        self.channel = LockChannel(lambda request: self.channel.reply(or_failure(self._answer, request)))

    def _answer(self, request: LockRequest) -> LockReply:
        """The server knows a process only by its PID in the standing jail."""
        if (locker := self.lockers.get(in_jail := request.lock.pid)) is None:
            return LockReply(request.number, left=False)  # the server takes the lock, or the job has left the host
        pid, answer = locker
        reply = answer(replace(request, lock=replace(request.lock, pid=pid)))
        if request.asked is LockOperation.PROVIDED and reply.lock is not None:
            return replace(reply, lock=replace(reply.lock, pid=in_jail))
        return reply
