"""The figures of the scaling benchmark, from saved runs and from the kernel's accounting records."""

import struct
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest

from bench.own_work import Timed, cpu_s_of
from bench.scaling import main, quota_of
from bench.scaling_report import FIRST, REPEATED, BuildPair, Scaled, save

OURS = Timed(20.0, "same", 16.2, 8.1)


def saved(path: Path, nodes: int, *pairs: BuildPair) -> str:
    save([Scaled("c", nodes, *quota_of(nodes, 2), list(pairs))], path)
    return f"--load={path}"


def test_each_build_has_a_row_with_the_spread_of_its_rounds(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    first = [BuildPair(FIRST, "distcc", OURS, Timed(seconds, "same"), 1) for seconds in (18.0, 30.0, 24.0)]
    repeated = BuildPair(REPEATED, "distcc", OURS, OURS, 0)
    parts = [saved(tmp_path / "a", 8, *first), saved(tmp_path / "b", 2, repeated, first[0])]
    parts.append(saved(tmp_path / "c", 2, *first[1:]))
    assert main([*parts, "--plot", str(tmp_path / "plot.svg")]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[2] == "| c | 2 of 45 % | first | distcc | 3 | 1.20 (0.90 to 1.50) | 1.80 | 1.50 | 50 % | 1, 1, 1 |"
    assert lines[3].startswith("| c | 2 of 45 % | repeated | distcc | 1 | 1.00 |")
    assert lines[4].startswith("| c | 8 of 22 %* |")
    assert "in turns" in lines[-1]
    assert {"openMosix, c", "distcc, c"} <= set(ElementTree.parse(tmp_path / "plot.svg").getroot().itertext())


def test_different_objects_are_an_error(tmp_path: Path) -> None:
    assert main([saved(tmp_path / "a", 4, BuildPair(FIRST, "distcc", OURS, Timed(30.0, "other"), 0))]) == 1


def test_only_the_named_programs_count_as_work() -> None:
    def record(command: bytes, user: int, system: int) -> bytes:
        return struct.pack("=BBH6If8H16s", 0, 3, 0, *[0] * 6, 0.0, user, system, *[0] * 6, command)

    records = record(b"cc1", 30, 2) + record(b"distccd", 50, 0) + record(b"cc1", 1 << 13 | 2000, 0)
    assert cpu_s_of(records, ["cc1"]) == pytest.approx(0.32 + 160, abs=0.02)
