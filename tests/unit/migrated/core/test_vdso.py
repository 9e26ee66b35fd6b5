"""The entry points of a vdso, and where home's vdso is placed in a restore in place."""

import ctypes
import os
import struct

import pytest

from migrated.core.vdso_image import CLOCK_GETTIME, can_replace, entry_points
from migrated.core.x86 import PAGE_BYTES
from migrated.inplace.vdso_layout import HomeLayout, home_layout
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.vdso import linked_vdso

ADDRESS, IMAGE = linked_vdso(os.getpid(), read_layout(os.getpid()))
CLOCK = entry_points(IMAGE)[CLOCK_GETTIME]
OTHER_KERNELS = IMAGE.replace(struct.pack("=Q", CLOCK), struct.pack("=Q", CLOCK + 16))


def pages(first: int, end: int, name: str = "", flags: str = "r--p") -> Mapping:
    return Mapping(first * PAGE_BYTES, end * PAGE_BYTES, flags, 0, 0, name)


def kernels(vdso: int, vvar_pages: int = 4) -> list[Mapping]:
    return [pages(vdso - vvar_pages, vdso, "[vvar]"), pages(vdso, vdso + 2, "[vdso]", "r-xp")]


def test_entry_points_are_those_that_the_loader_finds() -> None:
    loaded = ctypes.CDLL("linux-vdso.so.1")
    assert {"__vdso_time", "__vdso_getcpu"} < entry_points(IMAGE).keys()
    for name, offset in entry_points(IMAGE).items():
        assert ctypes.cast(loaded[name], ctypes.c_void_p).value == ADDRESS + offset


@pytest.mark.parametrize("damaged", [b"", IMAGE[:100], bytes(len(IMAGE))], ids=["empty", "cut", "zeros"])
def test_a_damaged_image_is_an_error(damaged: bytes) -> None:
    with pytest.raises(OSError, match="the vdso cannot be read"):
        entry_points(damaged)


def test_other_code_behind_the_same_entry_points_needs_no_proxy() -> None:
    patched = IMAGE[:CLOCK] + b"\x90" + IMAGE[CLOCK + 1 :]
    assert can_replace(patched, IMAGE)
    body = [pages(10, 20), *kernels(50)]
    assert home_layout(body, patched, kernels(90, 6), IMAGE) == HomeLayout([pages(10, 20), *kernels(50, 6)])


def test_other_entry_points_lead_to_homes_vdso_where_it_is() -> None:
    layout = home_layout(kernels(50), OTHER_KERNELS, kernels(90), IMAGE)
    assert layout.mappings == [pages(46, 50), pages(50, 52, flags="r-xp"), *kernels(90)]
    assert layout.proxy_address == 50 * PAGE_BYTES
    assert layout.proxy[CLOCK + 16 :][:12] == b"\x48\xb8" + struct.pack("=Q", 90 * PAGE_BYTES + CLOCK) + b"\xff\xe0"


def test_homes_vdso_moves_out_of_the_way_when_its_data_pages_do_not_fit() -> None:
    body = [pages(40, 46), *kernels(50), pages(80, 95), pages(200, 210, "[stack]")]
    layout = home_layout(body, IMAGE, kernels(90, 6), IMAGE)
    assert [one for one in layout.mappings if one.is_special] == kernels(77, 6)
    assert layout.proxy[CLOCK + 2 :][:8] == struct.pack("=Q", 77 * PAGE_BYTES + CLOCK)
