"""make -j, xargs -P and pools on two simulated nodes of one CPU."""

import pytest

from balancer.simulate.batches import BATCHES, speedup
from balancer.simulate.main import main


@pytest.mark.parametrize(("name", "share"), [("xargs-10s", 0.95), ("pool", 0.9), ("xargs-0.5s", 0.75), ("make", 0.72)])
def test_a_second_node_gives_most_of_what_a_second_cpu_would(name: str, share: float) -> None:
    found = speedup(BATCHES[name](1), 1, move_cost_s=0.07)
    assert share * found.limit <= found.balanced <= found.limit


@pytest.mark.parametrize("move_cost_s", [0.07, 0.2])
@pytest.mark.parametrize("name", ["xargs-0.05s", "xargs-0.15s", "xargs-0.5s", "pipeline"])
def test_no_batch_is_slowed(name: str, move_cost_s: float) -> None:
    assert speedup(BATCHES[name](1), 1, move_cost_s).balanced >= 0.97


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_workers_of_a_second_keep_leaving_although_two_are_frozen_at_once(seed: int) -> None:
    batch = BATCHES["pool"](seed)
    batch = batch._replace(sizes_s=8 * tuple(size_s / 4 for size_s in batch.sizes_s))
    assert speedup(batch, seed, move_cost_s=0.3).balanced >= 1.3


@pytest.mark.parametrize("nodes", [2, 4])
@pytest.mark.parametrize("name", ["idle-child", "two-stages"])
def test_jobs_with_children_move_once_and_as_a_whole(name: str, nodes: int) -> None:
    found = speedup(BATCHES[name](1), 1, 0.07, nodes)
    assert found.moves == 4 - 4 // nodes
    assert found.balanced >= 0.8 * found.limit


@pytest.mark.parametrize(("bytes_per_s", "moves"), [(1e6, 1), (20e6, 1), (100e6, 0)])
def test_a_stage_of_the_only_pipeline_leaves_if_that_pays(bytes_per_s: float, moves: int) -> None:
    found = speedup(BATCHES["two-stages"](1)._replace(sizes_s=(20.0, 20.0), io_bytes_per_s=bytes_per_s), 1, 0.07)
    assert (found.moves, found.balanced > 1.3) == (moves, bool(moves))


def test_omsim_prints_every_batch_and_refuses_bad_numbers(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["batches", "--seeds", "1"]) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()[1:]] == list(BATCHES)
    for wrong in (["--nodes", "0"], ["--move-cost", "nan"]):
        with pytest.raises(SystemExit, match="2"):
            main(["batches", *wrong])
