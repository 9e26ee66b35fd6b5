"""Internal pipes are matched with the deputy's in a restore in place."""

import os

from migrated.inplace.fd_diff import plan_descriptors
from migrated.ptrace.process_state import OpenFile
from migrated.resources.pipes.internal import kept_pipes


def _pipe(fd: int, link: str, flags: int) -> OpenFile:
    return OpenFile(fd, link, "pipe", flags, 0, fd, [])


def test_the_two_ends_of_a_pipe_stay_where_they_are() -> None:
    home = [_pipe(3, "pipe:[7]", os.O_RDONLY), _pipe(4, "pipe:[7]", os.O_WRONLY)]
    body = [_pipe(3, "pipe:[90]", os.O_RDONLY), _pipe(4, "pipe:[90]", os.O_WRONLY)]
    plan = plan_descriptors(home, body, {"pipe:[90]": 3})
    assert plan.reasons == []
    assert plan.copies == []
    assert plan.closes == []


def test_a_pipe_opened_while_away_is_a_reason() -> None:
    body = [_pipe(3, "pipe:[90]", os.O_RDONLY)]
    assert plan_descriptors([], body, {}).reasons


def test_unchanged_pipes_are_reused() -> None:
    reading, writing = ("pipe:[7]", os.O_RDONLY), ("pipe:[7]", os.O_WRONLY)
    body = [_pipe(3, "pipe:[90]", os.O_RDONLY), _pipe(4, "pipe:[90]", os.O_WRONLY)]
    homes = {1: {3: reading, 4: writing}, 2: {4: writing}}
    assert kept_pipes(homes, {1: body, 2: body[1:]}, ()) == {"pipe:[90]"}
    assert kept_pipes(homes, {1: body}, {"pipe:[90]"}) == set()
    assert kept_pipes(homes, {1: body, 2: [_pipe(9, "pipe:[90]", os.O_WRONLY)]}, ()) == set()
    assert kept_pipes({1: {3: writing, 4: reading}}, {1: body}, ()) == set()
    two = [_pipe(3, "pipe:[90]", os.O_RDONLY), _pipe(4, "pipe:[91]", os.O_WRONLY)]
    assert kept_pipes(homes, {1: two}, ()) == set()
