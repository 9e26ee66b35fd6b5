"""Event counters that are semaphores: found by asking the kernel about our own, and made again from the images."""

import os
from pathlib import Path

import pytest

from migrated.images.codec import read_entries
from migrated.images.eventfd import counts_as_semaphore, make_semaphores, mark_semaphores
from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature
from tests.unit.migrated.images.test_corrections import field, image, task

REGULAR, COUNTER = 1, 6
OWNER = field(1, 0, 0) + field(2, 0, 0)


def descriptor(number: int, kind: int, fd: int) -> bytes:
    return field(1, 0, number) + field(2, 0, 0) + field(3, 0, kind) + field(4, 0, fd)


def counter(number: int, flags: int, count: int) -> bytes:
    described = field(1, 0, number) + field(2, 0, flags) + field(3, 2, OWNER) + field(4, 0, count)
    return field(1, 0, COUNTER) + field(2, 0, number) + field(8, 2, described)


def test_only_semaphores_are_made_here(tmp_path: Path) -> None:
    flags, many = os.O_RDWR | os.O_NONBLOCK, 2**40
    plain, semaphore = os.eventfd(5), os.eventfd(0, os.EFD_SEMAPHORE)
    try:
        image(tmp_path / "pstree.img", task(os.getpid(), 0, 1, 1, b""))
        image(tmp_path / f"ids-{os.getpid()}.img", field(2, 0, 7))
        image(tmp_path / "fdinfo-7.img", descriptor(20, COUNTER, plain), descriptor(300, COUNTER, semaphore))
        image(tmp_path / "files.img", counter(20, flags, 5), counter(300, flags, many))
        mark_semaphores(str(tmp_path))
    finally:
        os.close(plain)
        os.close(semaphore)
    made = make_semaphores(str(tmp_path))
    assert list(made) == ["semaphore:[300]"]
    ours = made["semaphore:[300]"]
    try:
        assert os.eventfd_read(ours) == 1
        assert f"{many - 1:x}" in Path(f"/proc/self/fdinfo/{ours}").read_text()
        assert not os.get_blocking(ours)
    finally:
        os.close(ours)
    regular = field(1, 0, 300) + field(2, 0, flags) + field(3, 0, 0) + field(5, 2, OWNER)
    named = regular + field(6, 2, b"/semaphore:[300]")
    handed_in = field(1, 0, REGULAR) + field(2, 0, 300) + field(3, 2, named)
    assert read_entries(str(tmp_path / "files.img")) == [counter(20, flags, 5), handed_in]
    descriptors = [descriptor(20, COUNTER, plain), descriptor(300, REGULAR, semaphore)]
    assert read_entries(str(tmp_path / "fdinfo-7.img")) == descriptors
    assert make_semaphores(str(tmp_path)) == {}


def test_images_without_files_have_none(tmp_path: Path) -> None:
    mark_semaphores(str(tmp_path))
    assert make_semaphores(str(tmp_path)) == {}


@pytest.mark.parametrize("count", [0, 1, 2, 7, 2**64 - 2])
@pytest.mark.parametrize("flags", [0, os.EFD_SEMAPHORE])
def test_the_kind_is_found_without_fdinfo_and_the_count_stays(
    flags: int, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", str(tmp_path))
    (tmp_path / SWITCH_DIRECTORY).mkdir()
    (tmp_path / SWITCH_DIRECTORY / Feature.EVENTFD_SEMAPHORE_INFO.value).touch()
    with open(os.eventfd(0, flags), "rb") as file:
        os.eventfd_write(file.fileno(), count)
        described = Path(f"/proc/self/fdinfo/{file.fileno()}")
        before = described.read_text()
        assert counts_as_semaphore(os.getpid(), file.fileno()) == bool(flags)
        assert described.read_text() == before
