"""What a shim and its file server share about held writes (see held_writes), and the shim's side of that."""

import logging
import mmap
import socket
import struct
from typing import Final

from migrated.mfs.protocol.job_slots import JOB_SLOTS
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
JOB: Final = struct.Struct("=q")
_TIMEOUT_S: Final = scaled(10.0)


class JobTimes:
    """One time for each job, in shared memory, on the clock of `migrated.linux.clock.now`.  0 stands for none."""

    def __init__(self) -> None:
        self._times = memoryview(mmap.mmap(-1, 8 * JOB_SLOTS)).cast("d")

    def __getitem__(self, job: int) -> float:
        return self._times[job % JOB_SLOTS]

    def __setitem__(self, job: int, time_s: float) -> None:
        self._times[job % JOB_SLOTS] = time_s


class HoldControl:
    """Create it before forking the server, which needs `servers_end`."""

    def __init__(self) -> None:
        self.allowed_at, self.told_at = JobTimes(), JobTimes()
        """The shim's: since when a job's writes may be held, and when it was last sent input."""
        self.held_since, self.logged_at = JobTimes(), JobTimes()
        """The server's: the time of the oldest held write, and of the last write to a common log."""
        self._channel, self.servers_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.settimeout(_TIMEOUT_S)

    def close(self) -> None:
        """Close all descriptors."""
        self.servers_end.close()
        self._channel.close()

    def release(self, job: int) -> None:
        """Have the job's held writes carried out.  If there are any, blocks for that long, since an effect follows."""
        if not self.held_since[job] or self._channel.fileno() < 0:
            return
        try:
            self._channel.send(order := JOB.pack(job))
            while self._channel.recv(JOB.size) not in (order, b""):
                pass  # the answer to an order that has timed out
        except (TimeoutError, ConnectionError) as error:
            _log.warning("recovery.writes_not_released", extra={"why": str(error)})

    def end(self, job: int) -> None:
        """Like `release`, and hold no further ones."""
        self.allowed_at[job] = 0.0
        self.release(job)
