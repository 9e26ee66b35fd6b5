"""The retry loop of a move.  The type of an error says whether another attempt follows, and after what wait."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from migrated.resources.interface.errors import Pinned
from omprotocol.errors import MosixError


@dataclass(frozen=True)
class RetryRule:
    """Retry up to `times` times after an error of type `error`, if `only_if` is None or true of it.

    `wait_s` is the pause before the next attempt.  For a Pinned error it is the longest wait for the release.
    """

    error: type[MosixError]
    times: int
    wait_s: float = 0.0
    only_if: Callable[[MosixError], bool] | None = None

    def matches(self, error: MosixError) -> bool:
        """Whether the rule is about this error."""
        return isinstance(error, self.error) and (self.only_if is None or self.only_if(error))


class Retries:
    """The retries that are left to one request.  Each rule has its own count."""

    def __init__(self, *rules: RetryRule) -> None:
        self._left = {rule: rule.times for rule in rules}

    def rule_for(self, error: MosixError) -> RetryRule | None:
        """The first rule that still allows a retry after `error`."""
        return next((rule for rule, left in self._left.items() if left and rule.matches(error)), None)

    async def run[Result](self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Return the result of the first attempt that succeeds, or raise the error of the last."""
        while True:
            try:
                return await attempt()
            except MosixError as error:
                if (rule := self.rule_for(error)) is None:
                    raise
                self._left[rule] -= 1
                if not isinstance(error, Pinned):
                    await asyncio.sleep(rule.wait_s)
                elif not await error.until_released(rule.wait_s):
                    raise
