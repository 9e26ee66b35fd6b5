"""The cache of ZFS counts as available memory, except for the minimum that ZFS keeps."""

from pathlib import Path

import pytest

from omprotocol.machine_memory import memory_bytes

GIB = 1 << 30
MEMINFO = "MemTotal:       33554432 kB\nMemFree:         1048576 kB\nMemAvailable:    2097152 kB\nBuffers: 0 kB\n"
ARCSTATS = """9 1 0x01 147 39984 2374618262 918273645112233
name                            type data
c_min                           4    1073741824
c_max                           4    33285996544
size                            4    {}
l2_size                         4    512000000000
"""


@pytest.mark.parametrize(("cache_gib", "available_gib"), [(None, 2), (0, 2), (16, 17), (64, 32)])
def test_available_memory(tmp_path: Path, cache_gib: int | None, available_gib: int) -> None:
    (tmp_path / "meminfo").write_text(MEMINFO)
    if cache_gib is not None:
        (tmp_path / "spl/kstat/zfs").mkdir(parents=True)
        (tmp_path / "spl/kstat/zfs/arcstats").write_text(ARCSTATS.format(cache_gib * GIB))
    assert memory_bytes(tmp_path) == (available_gib * GIB, GIB, 32 * GIB)
