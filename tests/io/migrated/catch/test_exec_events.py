"""No exec fails because its event finds no memory or no descriptor."""

import contextlib
import os
import resource
import select
import shutil
import subprocess
from pathlib import Path

import pytest

from migrated.catch.exec_events import ExecEvents, markable
from tests.support.mfs_lab import in_child

pytestmark = pytest.mark.root
_UNLIMITED_QUEUE, _CLASS_CONTENT = 0x10, 0x4


def test_only_the_queue_of_delayed_execs_is_unlimited() -> None:
    """For a limited queue, the kernel fails the exec if the catcher's memory cgroup is full."""

    def groups() -> dict[str, int]:
        found = {}
        for info in Path("/proc/self/fdinfo").iterdir():
            with contextlib.suppress(FileNotFoundError):  # that of the listing
                if flags := info.read_text().partition("fanotify flags:")[2]:
                    found[info.name] = int(flags.split()[0], 16) & (_UNLIMITED_QUEUE | _CLASS_CONTENT)
        return found

    before = groups()
    with contextlib.closing(ExecEvents()):
        assert sorted(flags for fd, flags in groups().items() if fd not in before) == [0, 0x14]


def test_an_exec_goes_on_if_its_event_would_get_no_descriptor(tmp_path: Path) -> None:
    program = shutil.copy("/bin/true", tmp_path)

    def work() -> None:
        events = ExecEvents()
        events.mark([], [markable(program)])
        shell = subprocess.Popen(["sh", "-c", program])
        assert select.select([events.fd], [], [], 30)[0]
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
        with contextlib.suppress(OSError):
            while True:
                os.dup(2)
        with pytest.raises(OSError, match="descriptors"):
            events.read()
        events.close()
        assert shell.wait(30) == 0

    in_child(work)
