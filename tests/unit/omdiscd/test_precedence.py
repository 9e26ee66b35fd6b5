"""Precedence among concurrent requests to move one process."""

import asyncio

import pytest

from omdiscd.migration.precedence import Rank, Turns
from omprotocol.errors import MosixError


async def test_a_stronger_request_waits_and_an_equal_one_gives_way() -> None:
    turns, order = Turns(), []
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def balancer() -> None:
        async with turns.turn(7, Rank.BALANCER):
            has_begun.set()
            await may_end.wait()
            order.append("balancer")

    async def somebody(rank: Rank) -> None:
        async with turns.turn(7, rank):
            order.append(rank.name)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(balancer())
        await has_begun.wait()
        with pytest.raises(MosixError, match="Process 7 is already being moved"):
            await somebody(Rank.BALANCER)
        tasks.create_task(somebody(Rank.HOME))
        await asyncio.sleep(0)
        async with turns.turn(8, Rank.BALANCER):
            may_end.set()
    assert order == ["balancer", "HOME"]
    await somebody(Rank.BALANCER)  # nothing is left behind


async def test_a_request_for_home_waits_for_a_move_home_in_progress() -> None:
    turns, order = Turns(), []

    async def second() -> None:
        async with turns.turn(7, Rank.HOME):
            order.append("second")

    async with asyncio.TaskGroup() as tasks, turns.turn(7, Rank.HOME):
        tasks.create_task(second())
        await asyncio.sleep(0)
        order.append("first")
    assert order == ["first", "second"]


async def test_a_request_for_a_node_waits_for_a_move_home_unless_it_is_called_off() -> None:
    turns, order = Turns(), []

    async def request(name: str) -> None:
        try:
            async with turns.turn(7, Rank.NODE):
                order.append(name)
                await asyncio.sleep(0)
        except MosixError as error:
            order.append(f"{name}: {error.code}")

    async with asyncio.TaskGroup() as tasks, turns.turn(7, Rank.HOME):
        assert not turns.call_off_waiting(7)
        tasks.create_task(request("interrupted"))
        await asyncio.sleep(0)
        assert turns.call_off_waiting(7)
        tasks.create_task(request("first"))
        tasks.create_task(request("second"))
        await asyncio.sleep(0)
        order.append("home")
    assert order == ["home", "interrupted: cancelled", "first", "second: busy"]


async def test_a_user_waits_for_a_job_that_the_daemon_sends_again_and_is_never_overruled_by_that() -> None:
    turns = Turns()

    async def request(rank: Rank) -> None:
        async with turns.turn(7, rank):
            pass

    async with turns.turn(7, Rank.AGAIN):
        waiting = asyncio.create_task(request(Rank.NODE))
        await asyncio.sleep(0)
        assert not waiting.done()
    await waiting
    async with turns.turn(7, Rank.NODE):
        with pytest.raises(MosixError, match="already sent elsewhere"):
            await request(Rank.AGAIN)
