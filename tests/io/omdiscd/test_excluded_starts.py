"""The move that follows the start of a job of `mosrun` and the administrator's exclusions."""

import os
import subprocess
from functools import partial

import pytest

from omdiscd.admin.interfaces import MoveTarget
from omdiscd.admin.placement import Placement
from omdiscd.admin.process_facts import read_stat
from omdiscd.balancing.automatic import Selection
from omdiscd.balancing.programs import is_excluded
from tests.support.fake_cluster import FakeMigration


@pytest.mark.parametrize(
    ("lists", "to", "is_moved"),
    [
        (Selection(exclude_programs=("other",)), "balance", True),
        (Selection(exclude_programs=("cat",)), "balance", False),
        (Selection(exclude_users=frozenset({os.getuid()})), "balance", False),
        (Selection(exclude_programs=("cat",)), 2, True),
    ],
)
async def test_an_excluded_job_leaves_only_for_a_named_node(lists: Selection, to: MoveTarget, is_moved: bool) -> None:
    placement = Placement(migration := FakeMigration())
    placement.is_excluded = partial(is_excluded, lists=lists)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as job:
        assert await placement.after_exec(read_stat(job.pid).identity, "", to) == ""
    assert bool(migration.moves) == is_moved
