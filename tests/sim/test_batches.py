"""make -j, xargs -P and pools on two simulated nodes of one CPU."""

from __future__ import annotations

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


def test_omsim_prints_every_batch_and_refuses_bad_numbers(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["batches", "--seeds", "1"]) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()[1:]] == list(BATCHES)
    for wrong in (["--nodes", "0"], ["--move-cost", "nan"]):
        with pytest.raises(SystemExit, match="2"):
            main(["batches", *wrong])
