"""Swapped memory counts towards a job's size.  A test machine need not have swap, so the status file is edited."""

import os
import re
import subprocess
from collections.abc import Iterator

import pytest

from migrated.guest.usage import usage_of
from migrated.linux import procfs
from migrated.memory.layout import is_small
from migrated.probe.status import read_facts, swapped_bytes

SWAPPED_BYTES = 1 << 30


@pytest.fixture
def small() -> Iterator[int]:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process.pid


def swap_out(monkeypatch: pytest.MonkeyPatch) -> None:
    read, line = procfs.read_proc, b"VmSwap:\t %d kB" % (SWAPPED_BYTES >> 10)
    monkeypatch.setattr(procfs, "read_proc", lambda *where: re.sub(rb"VmSwap:.*", line, read(*where)))


def test_a_job_that_is_mostly_swapped_out_is_not_small(small: int, monkeypatch: pytest.MonkeyPatch) -> None:
    assert is_small([read_facts(small)])
    swap_out(monkeypatch)
    facts = read_facts(small)
    assert facts.memory_bytes - facts.rss_bytes == swapped_bytes(small) == SWAPPED_BYTES
    assert not is_small([facts])


def test_a_host_reports_what_it_has_swapped_out_of_a_tree(small: int, monkeypatch: pytest.MonkeyPatch) -> None:
    swap_out(monkeypatch)
    usage = usage_of(os.getpid(), {2: small})
    assert usage.memory_bytes - usage.rss_bytes == 2 * SWAPPED_BYTES
