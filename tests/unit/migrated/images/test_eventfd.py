"""Event counters that are semaphores: found by asking the kernel about our own, and made again from the images."""

import os
from pathlib import Path

import pytest

from migrated.images.eventfd import counts_as_semaphore, make_semaphores, mark_semaphores
from migrated.images.image import read
from migrated.images.messages import (
    Entry,
    FdinfoEntry,
    FdType,
    FileEntry,
    TaskKobjIdsEntry,
)
from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature
from tests.support.images import task, write_image

OWNER = {"uid": 3, "euid": 4}


def descriptor(number: int, kind: int, fd: int) -> Entry:
    return FdinfoEntry(id=number, flags=0, type=kind, fd=fd)


def counter(number: int, flags: int, count: int) -> Entry:
    return FileEntry(
        type=FdType.EVENTFD, id=number, efd={"id": number, "flags": flags, "fown": OWNER, "counter": count}
    )


def test_only_semaphores_are_made_here(tmp_path: Path) -> None:
    flags, many = os.O_RDWR | os.O_NONBLOCK, 2**40
    plain, semaphore = os.eventfd(5), os.eventfd(0, os.EFD_SEMAPHORE)
    try:
        write_image(tmp_path / "pstree.img", task(os.getpid()))
        write_image(tmp_path / f"ids-{os.getpid()}.img", TaskKobjIdsEntry(files_id=7))
        write_image(
            tmp_path / "fdinfo-7.img", descriptor(20, FdType.EVENTFD, plain), descriptor(300, FdType.EVENTFD, semaphore)
        )
        write_image(tmp_path / "files.img", counter(20, flags, 5), counter(300, flags, many))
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
    regular = {"id": 300, "flags": flags, "pos": 0, "fown": OWNER, "name": b"/semaphore:[300]"}
    handed_in = FileEntry(type=FdType.REG, id=300, reg=regular)
    assert read(tmp_path / "files.img") == [counter(20, flags, 5), handed_in]
    descriptors = [descriptor(20, FdType.EVENTFD, plain), descriptor(300, FdType.REG, semaphore)]
    assert read(tmp_path / "fdinfo-7.img") == descriptors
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
