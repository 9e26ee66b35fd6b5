"""Tags in access times, and the translation of a file's identity."""

import os
import stat

from hypothesis import given
from hypothesis import strategies as st

from migrated.core.devices import DeviceRow, Identities, mix_in_device, split_atime, tag_atime

LIMIT_S = 1 << 34
devices = st.builds(os.makedev, st.integers(0, 511), st.integers(0, (1 << 20) - 1))


@given(st.integers(-(1 << 63), (1 << 63) - 1), devices)
def test_a_tagged_time_fits_the_kernels_type_and_gives_both_back(atime_s, device):
    tagged = tag_atime(atime_s, device)
    assert -(1 << 63) <= tagged < 1 << 63
    assert split_atime(tagged) == (min(max(atime_s, -LIMIT_S), LIMIT_S - 1), device)


def test_a_file_gets_the_numbers_of_home():
    identities = Identities(50, (DeviceRow(50, 0, 0x801, 0), DeviceRow(60, 7, 5, 3)))
    assert identities.at_home(50, 9, 100, stat.S_IFREG) == (0x801, 9, 100)
    assert identities.at_home(50, 9, tag_atime(100, 0x802), stat.S_IFREG) == (0x802, 9, 100)
    assert identities.at_home(50, mix_in_device(9, 0x802), tag_atime(100, 0x802), stat.S_IFDIR) == (0x802, 9, 100)
    assert identities.at_home(60, 7, 100, stat.S_IFCHR) == (5, 3, 100)
    assert identities.at_home(60, 8, 100, stat.S_IFCHR) == (60, 8, 100)
    assert Identities(asks=True).at_home(60, 8, 100, stat.S_IFREG) is None
