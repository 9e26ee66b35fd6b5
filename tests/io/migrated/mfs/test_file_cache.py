"""The host's cache stays within its limit, and drops what is no longer used."""

import os
import time

from migrated.mfs.client.file_cache import FOLDER, KEPT_S, FileCache, renew_cache
from omprotocol.paths import Paths

MIB = 1 << 20


def test_a_file_is_cached_only_while_there_is_room_for_all_of_it(tmp_path):
    paths = Paths(run_dir=tmp_path, state_dir=tmp_path)
    cache = FileCache(paths, "1 1000")

    def is_cached(version: bytes) -> bool:
        if pages := cache.open(version, 2 * MIB, 0, 4096):
            pages.close()
        return pages is not None

    renew_cache(paths, 0, 5 * MIB)
    assert not is_cached(b"a")
    renew_cache(paths, 5 * MIB, 5 * MIB)
    assert [is_cached(version) for version in (b"a", b"b", b"c", b"a")] == [True, True, False, True]
    renew_cache(paths, 5 * MIB, 5 * MIB)
    assert not is_cached(b"c")
    os.utime(next((tmp_path / FOLDER).iterdir()), (0, time.time() - KEPT_S))
    renew_cache(paths, 5 * MIB, 5 * MIB)
    assert [is_cached(version) for version in (b"c", b"d")] == [True, False]
