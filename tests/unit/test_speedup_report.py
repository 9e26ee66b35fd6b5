"""The table and the plot of the speed-up benchmark, drawn from saved results."""

from __future__ import annotations

import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest

from bench.own_work import Timed
from bench.speedup import main
from bench.speedup_report import ALONE, LIMIT, OURS, Result, save


def saved(path: Path, name: str, balanced_s: float, output: str = "same") -> str:
    runs = {
        ALONE: [Timed(seconds, "same", seconds) for seconds in (9.0, 10.0, 30.0)],
        OURS: [Timed(balanced_s, output, 10.0, 4.0)],
        LIMIT: [Timed(5.0, "same", 9.5)],
    }
    save([Result(name, 0.9, runs)], path)
    return f"--load={path}"


def test_saved_parts_are_joined_in_one_table_and_plot(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    parts = [saved(tmp_path / "a", "pool", 6.25), saved(tmp_path / "b", "storm", 12.5)]
    assert main([*parts, "--plot", str(tmp_path / "plot.svg")]) == 0
    assert capsys.readouterr().out.splitlines()[2:] == [
        "| pool | 10.0 s | 1.60 | 2.00 | 0.80 | 0.90 | 1.60 | 1.90 | 40 % |  |",
        "| storm | 10.0 s | 0.80 (below 0.97) | 2.00 | 0.40 | 0.90 | 0.80 | 1.90 | 40 % |  |",
    ]
    assert {"pool", "storm", "1.60", "0.80", "2.00"} <= set(
        ElementTree.parse(tmp_path / "plot.svg").getroot().itertext()
    )


def test_different_outputs_and_foreign_files_are_errors(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([saved(tmp_path / "a", "pool", 6.0, "other")]) == 1
    (tmp_path / "b").write_text('[{"name": "pool", "target": null, "runs": {}}]')
    with pytest.raises(SystemExit, match="2"):
        main(["--load", str(tmp_path / "b")])
    assert "was not written by --save" in capsys.readouterr().err
