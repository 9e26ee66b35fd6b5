"""Which rseq areas a kernel takes, and which of their bytes it owns."""

import pytest

from migrated.images.messages import CoreEntry, PstreeEntry
from migrated.images.rseq import has_oversized_rseq, rseq_fields, unknown_flags
from migrated.linux import kernel_features
from tests.support.images import write_image


@pytest.mark.parametrize("is_extensible", [False, True])
@pytest.mark.parametrize("size", [0, 32, 33])
def test_only_a_larger_area_on_an_old_kernel_is_refused(tmp_path, monkeypatch, size, is_extensible):
    monkeypatch.setattr(kernel_features, "has", lambda _feature: is_extensible)
    write_image(tmp_path / "core-7.img", CoreEntry(thread_core={"rseq_entry": {"rseq_abi_size": size}}))
    assert has_oversized_rseq(tmp_path) == ((size, is_extensible) == (33, False))


@pytest.fixture
def images(tmp_path):
    """Process 7 has three threads, one of them without an area.  Its child is a zombie."""
    write_image(tmp_path / "pstree.img", PstreeEntry(pid=7, threads=[7, 8, 9]), PstreeEntry(pid=10, ppid=7))
    for tid, address, size in (7, 0x9000, 33), (8, 0x5000, 32), (9, 0, 0):
        area = {"rseq_abi_pointer": address, "rseq_abi_size": size}
        write_image(tmp_path / f"core-{tid}.img", CoreEntry(thread_core={"rseq_entry": area}))
    return tmp_path


def test_the_fields_of_all_threads_are_found(images):
    assert rseq_fields(images) == {7: [(0x5000, 32), (0x9000, 32)]}


@pytest.mark.parametrize(("sets_flags", "unknown"), [(False, [(7, 0x9010)]), (True, [])])
def test_only_the_flags_of_a_larger_area_are_unknown_to_an_older_kernel(images, monkeypatch, sets_flags, unknown):
    monkeypatch.setattr(kernel_features, "has", lambda _feature: sets_flags)
    assert unknown_flags(images) == unknown
