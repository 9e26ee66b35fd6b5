"""The retry loop of a move."""

from unittest.mock import AsyncMock

import pytest

from migrated.home.requests.retries import Retries, RetryRule
from migrated.resources.interface.errors import Pinned, Stays
from omprotocol.errors import MosixError

BRIEF, LASTING = MosixError("brief", "It passes."), MosixError("lasting", "It stays.")
RULES = RetryRule(Stays, times=1), RetryRule(MosixError, times=2, only_if=lambda error: error.code == "brief")


async def test_each_rule_has_its_own_count():
    attempt = AsyncMock(side_effect=[BRIEF, Stays("there"), BRIEF, "moved"])
    assert await Retries(*RULES).run(attempt) == "moved"


@pytest.mark.parametrize(("error", "attempts"), [(BRIEF, 3), (LASTING, 1), (OSError(), 1)])
async def test_the_last_error_is_raised(error, attempts):
    attempt = AsyncMock(side_effect=error)
    with pytest.raises(type(error)) as raised:
        await Retries(*RULES).run(attempt)
    assert (raised.value, attempt.await_count) == (error, attempts)


async def test_a_pinned_process_is_retried_only_after_the_release():
    class Held(Pinned):
        until_released = AsyncMock(side_effect=[True, False])

    attempt = AsyncMock(side_effect=Held("held", "It holds a lock."))
    with pytest.raises(Held):
        await Retries(RetryRule(Pinned, times=9, wait_s=60.0)).run(attempt)
    assert attempt.await_count == 2
    Held.until_released.assert_awaited_with(60.0)
