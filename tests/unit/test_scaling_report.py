"""The figures of the scaling benchmark, from saved runs and from the kernel's accounting records."""

from __future__ import annotations

import struct
import xml.etree.ElementTree as ElementTree
from pathlib import Path

import pytest

from bench.own_work import Timed, cpu_s_of
from bench.scaling import main
from bench.scaling_report import ALONE, LIMIT, OURS, Scaled, save


def saved(path: Path, nodes: int, **more: list[Timed]) -> str:
    runs = {OURS: [Timed(32.0, "same", 44.8, 33.6)], LIMIT: [Timed(25.0, "same", 40.0)]} | more
    save([Scaled(nodes, 160 // nodes, 136, runs)], path)
    return f"--load={path}"


def test_one_node_is_calculated_unless_it_was_timed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    parts = [saved(tmp_path / "a", 8), saved(tmp_path / "b", 2, **{ALONE: [Timed(56.0, "same", 44.0)]})]
    assert main([*parts, "--plot", str(tmp_path / "plot.svg")]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[2] == "| 2 of 80 % | 136 | 56 s | openMosix | 32.0 s | 1.75 | 1.75 | 75 % |  |"
    assert lines[4] == "| 8 of 20 % | 136 | 200 s* | openMosix | 32.0 s | 6.25 | 7.00 | 75 % | 0.95 of distcc |"
    assert "Calculated" in lines[-1]
    assert {OURS, LIMIT} <= set(ElementTree.parse(tmp_path / "plot.svg").getroot().itertext())


def test_different_objects_are_an_error(tmp_path: Path) -> None:
    assert main([saved(tmp_path / "a", 4, distcc=[Timed(30.0, "other", 40.0)])]) == 1


def test_only_the_named_programs_count_as_work() -> None:
    def record(command: bytes, user: int, system: int) -> bytes:
        return struct.pack("=BBH6If8H16s", 0, 3, 0, *[0] * 6, 0.0, user, system, *[0] * 6, command)

    records = record(b"cc1", 30, 2) + record(b"distccd", 50, 0) + record(b"cc1", 1 << 13 | 2000, 0)
    assert cpu_s_of(records, ["cc1"]) == pytest.approx(0.32 + 160, abs=0.02)
