"""Cores are counted rightly in copies of /sys, built after the layouts of common processors."""

from pathlib import Path

import pytest

from balancer.topology import Topology
from omdiscd.balancing.cores import read_topology

# For each processor its siblings and its highest clock rate in MHz, and then the list of Intel's efficiency cores.
MACHINES = {
    "Core i7-7700": ([(f"{n % 4},{n % 4 + 4}", 4200) for n in range(8)], ""),
    "Core i5-9400": ([(str(n), 4100) for n in range(6)], ""),
    "Core i7-12700K": (
        [(f"{n & ~1}-{n | 1}", 5000 if n < 4 else 4900) for n in range(16)] + [(str(n), 3800) for n in range(16, 20)],
        "16-19",
    ),
    "Ryzen AI 9 HX 370": ([(f"{n % 12},{n % 12 + 12}", 5100 if n % 12 < 4 else 3300) for n in range(24)], ""),
    "no /sys": ([], ""),
}


@pytest.mark.parametrize(
    ("machine", "allowed", "expected"),
    [
        ("Core i7-7700", range(8), Topology(4)),
        ("Core i7-7700", (0, 4), Topology(1)),
        ("Core i7-7700", (4, 5), Topology(2)),
        ("Core i5-9400", range(6), Topology(6)),
        ("Core i7-12700K", range(20), Topology(8, 4)),
        ("Core i7-12700K", range(16, 20), Topology(4)),
        ("Ryzen AI 9 HX 370", range(24), Topology(4, 8)),
        ("no /sys", range(4), Topology(4)),
    ],
)
def test_cores_are_counted(tmp_path: Path, machine: str, allowed: range, expected: Topology) -> None:
    processors, atoms = MACHINES[machine]
    files = {"cpu_atom/cpus": atoms} if atoms else {}
    for cpu, (siblings, mhz) in enumerate(processors):
        files[f"system/cpu/cpu{cpu}/topology/thread_siblings_list"] = siblings
        files[f"system/cpu/cpu{cpu}/cpufreq/cpuinfo_max_freq"] = f"{mhz}000"
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert read_topology(frozenset(allowed), tmp_path) == expected
