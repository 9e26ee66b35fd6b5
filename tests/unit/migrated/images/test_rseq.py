"""A kernel before 6.3 takes only an rseq area of the original size."""

import pytest

from migrated.images.messages import CoreEntry
from migrated.images.rseq import has_oversized_rseq
from migrated.linux import kernel_features
from tests.support.images import write_image


@pytest.mark.parametrize("is_extensible", [False, True])
@pytest.mark.parametrize("size", [0, 32, 33])
def test_only_a_larger_area_on_an_old_kernel_is_refused(tmp_path, monkeypatch, size, is_extensible):
    monkeypatch.setattr(kernel_features, "has", lambda _feature: is_extensible)
    write_image(tmp_path / "core-7.img", CoreEntry(thread_core={"rseq_entry": {"rseq_abi_size": size}}))
    assert has_oversized_rseq(tmp_path) == ((size, is_extensible) == (33, False))
