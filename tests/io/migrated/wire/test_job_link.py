"""The links of several jobs on one standing link."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from migrated.core.compatibility import PROTOCOL
from migrated.wire.connection import connected_pair
from migrated.wire.job_link import JobLinks
from migrated.wire.link import Link, LinkLost
from migrated.wire.messages import BadMessage, Hello, Pages, Resume
from migrated.wire.placement_messages import ForJob
from omprotocol.certificates import Identity

Ends = tuple[JobLinks, JobLinks]


@pytest.fixture
async def ends() -> AsyncIterator[Ends]:
    pair = await connected_pair(Identity.create(bytes(32), 1), 1)
    near, far = (JobLinks(Link(end, Hello("", "", PROTOCOL))) for end in pair)
    receiving = asyncio.create_task(far.link.receive(far.deliver))
    yield near, far
    receiving.cancel()
    near.link.close()
    far.link.close()
    await asyncio.sleep(0)


async def test_a_job_that_does_not_receive_holds_up_no_other(ends: Ends) -> None:
    (slow, slow_end), (quick, quick_end) = ([side.open(job) for side in ends] for job in (1, 2))
    for address in range(100):
        slow.post(Pages(address, b"x"))
    quick.post(Resume())
    assert await quick_end.receive() == Resume()
    assert [await slow_end.receive() for _ in range(100)] == [Pages(address, b"x") for address in range(100)]


async def test_messages_arrive_before_the_end_of_their_link(ends: Ends) -> None:
    sender, receiver = (side.open(1) for side in ends)
    sender.post(Resume())
    sender.close()
    assert await receiver.receive() == Resume()
    with pytest.raises(LinkLost, match="the other side ended it"):
        await receiver.receive()
    assert not any(side.by_job for side in ends)


async def test_a_bad_message_concerns_only_its_job(ends: Ends) -> None:
    near, far = ends
    bad, good = far.open(1), far.open(2)
    near.link.post(ForJob(1, b"\xc1 nonsense"))
    near.link.post(ForJob(3, b"for no job"))
    near.open(2).post(Resume())
    with pytest.raises(BadMessage):
        await bad.receive()
    assert await good.receive() == Resume()
