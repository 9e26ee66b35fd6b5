"""The errors by which a resource kind refuses a move."""

import abc

from migrated.core.refusals import listed
from omprotocol.errors import MosixError
from omprotocol.reason import Reason, as_reason


class CannotMove(MosixError):
    """The process has a reason to stay at home; it runs on."""

    def __init__(self, pid: int, reasons: list[Reason]) -> None:
        super().__init__("unmovable", f"Process #{pid} is unmovable: {listed(reasons)}.", 255)
        self.reasons = reasons


class Stays(MosixError):
    """The guest has a reason to stay on its host; it runs on."""

    def __init__(self, why: str) -> None:
        super().__init__("unmovable", str(as_reason(why).sentence))
        self.reasons = [why] if isinstance(why, Reason) else []


class NotInPlace(MosixError):
    """The body cannot be restored into its deputy.  It keeps running on its host."""

    def __init__(self, pid: int, reasons: list[Reason]) -> None:
        text = f"Process #{pid} cannot come home in place: {listed(reasons)}. It goes on where it is."
        super().__init__("not-in-place", text, 255)
        self.reasons = reasons


class Pinned(MosixError, abc.ABC):
    """The process holds something that cannot be handed over, but that programs usually hold only briefly."""

    @abc.abstractmethod
    async def until_released(self, timeout_s: float) -> bool:
        """Wait until the move is worth another attempt; False if that takes too long."""
