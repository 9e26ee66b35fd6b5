"""Errors of operations on a process: freezing it, capturing it, making it a deputy, restoring it in place.

All are MosixErrors, with one sentence that names the process, what happened and where the process is now.
"""

from omprotocol.errors import EXIT_FAILED, EXIT_TIMEOUT, MosixError


class ProcessGone(MosixError):
    """The process or thread ended while it was being inspected."""

    def __init__(self, pid: int) -> None:
        super().__init__("no-such-process", f"No such process ({pid}).", 255)
        self.pid = pid


class FreezeFailed(MosixError):
    """The process could not be frozen; it keeps running."""

    def __init__(self, pid: int, why: str) -> None:
        super().__init__("freeze-failed", f"Process {pid} could not be frozen ({why}); it runs on.", EXIT_TIMEOUT)


class MoveStalled(MosixError):
    """A move has stopped making progress, and was given up.  `way`: "to node 2"; `place`: "at home"."""

    def __init__(self, pid: int, way: str, why: TimeoutError, place: str) -> None:
        text = f"The move of process {pid} {way} took too long ({str(why) or 'no answer'}); it goes on {place}."
        super().__init__("timeout", text, EXIT_TIMEOUT)


class DeputyCreationFailed(MosixError):
    """The process could not be turned into a deputy; it keeps running at home with all of its memory."""

    def __init__(self, pid: int, why: str) -> None:
        super().__init__(
            "hollow-failed", f"Process {pid} could not be made a deputy ({why}); it runs on at home.", EXIT_FAILED
        )


class InPlaceRestoreFailed(MosixError):
    """The process could not be restored in place, into its deputy."""

    def __init__(self, pid: int, why: str) -> None:
        super().__init__("refill-failed", f"Process {pid} could not be refilled at home ({why}).", EXIT_FAILED)
        self.why = why


class CaptureFailed(MosixError):
    """The body's state could not be read; it keeps running where it is."""

    def __init__(self, pid: int, why: str) -> None:
        super().__init__("capture-failed", f"Process {pid} could not be captured ({why}); it runs on.", EXIT_FAILED)


class Incompatible(MosixError):
    """The process may not run on the target node; it was not touched."""

    def __init__(self, pid: object, node: int, why: str) -> None:
        super().__init__("incompatible", f"Process {pid} cannot move to node {node} and stays where it is: {why}.", 255)
