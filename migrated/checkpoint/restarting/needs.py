"""What root has to provide for a restart.  A process of the job's user reads that from the checkpoint."""

import socket
from typing import Annotated

import msgspec

from migrated.checkpoint.file.frames import read_frames
from migrated.checkpoint.file.reader import read_beginning
from migrated.checkpoint.file.records import ID_LIMIT, IDS_MAX
from migrated.checkpoint.restarting.assessment import running_reason
from migrated.resources.cputime.times import Nanoseconds
from omprotocol.errors import MosixError


class JobNeeds(msgspec.Struct, tag=True):
    """All that root learns of a checkpoint: `SavedJob.ids` and `SavedJob.clocks_ns`."""

    ids: Annotated[list[Annotated[int, msgspec.Meta(gt=1, lt=ID_LIMIT)]], msgspec.Meta(max_length=IDS_MAX)]
    clocks_ns: tuple[Nanoseconds, Nanoseconds]


class NoRestart(msgspec.Struct, tag=True):
    """The parts of a MosixError."""

    code: str
    message: str


def read_needs(client_socket: socket.socket) -> JobNeeds:
    """Read the file that the command has sent, and check that its job is not running.  Raises MosixError, OSError."""
    _, files, _, _ = socket.recv_fds(client_socket, 1, 1)
    if not files:
        raise MosixError("bad-request", "the command has sent no file")
    with open(files[0], "rb") as source:
        source.seek(0)
        _, job = read_beginning(read_frames(source))
    if why := running_reason(job):
        raise MosixError("running", why)
    return JobNeeds(job.ids, job.clocks_ns)
