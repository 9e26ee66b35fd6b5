"""The host's cache stays within its limit, gives room to new files, and uses no key stream twice."""

import contextlib
import os
import time

import pytest

from migrated.mfs.client.cached_reads import READ_BYTES_MIN, CachedReads
from migrated.mfs.client.file_cache import FOLDER, KEPT_S, FileCache, has_no_room, renew_cache
from migrated.mfs.protocol.content_digests import content_message, parse_content_message
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import READ_IN
from migrated.mfs.protocol.fuse_wire import request
from omprotocol.paths import Paths

PAGE, MIB = 4096, 1 << 20
LIMIT = 5 * MIB


@pytest.fixture
def paths(tmp_path):
    renew_cache(paths := Paths(run_dir=tmp_path, state_dir=tmp_path), LIMIT, LIMIT)
    return paths


def pages(paths, version, offset=0, length=2 * MIB):
    return contextlib.closing(FileCache(paths, "1 1000").open(version, 2 * MIB, offset, offset + length))


def store(paths, version, data, offset=0):
    with pages(paths, version, offset, len(data)) as some:
        some.store(data)


def load(paths, version, offset=0, length=2 * MIB):
    with pages(paths, version, offset, length) as some:
        return some.load()


def age(paths, seconds):
    for file in (paths.state_dir / FOLDER).iterdir():
        os.utime(file, (0, min(file.stat().st_mtime, time.time()) - seconds))


def test_a_file_that_is_larger_than_the_cache_is_not_cached(paths):
    assert FileCache(paths, "1 1000").open(b"a", LIMIT + 1, 0, PAGE) is None
    assert not has_no_room(paths)
    renew_cache(paths, 0, LIMIT)
    assert FileCache(paths, "1 1000").open(b"a", MIB, 0, PAGE) is None
    assert has_no_room(paths)


def test_the_files_that_were_unused_for_longest_give_way(paths):
    data = os.urandom(2 * MIB)
    store(paths, b"in use", data)
    for version in range(8):
        store(paths, b"%d" % version, data)
        age(paths, 1)
        assert load(paths, b"in use") == data
        assert sum(file.stat().st_blocks * 512 for file in (paths.state_dir / FOLDER).iterdir()) <= LIMIT
    assert [version for version in range(8) if load(paths, b"%d" % version)] == [7]
    age(paths, KEPT_S)
    renew_cache(paths, LIMIT, LIMIT)
    assert not os.listdir(paths.state_dir / FOLDER)


@pytest.mark.parametrize(("size_bytes", "is_cached"), [(PAGE, False), (READ_BYTES_MIN, True)])
def test_a_small_read_passes_the_cache_by(paths, size_bytes, is_cached):
    message, reads = memoryview(content_message(5, 2 * MIB, b"a")), CachedReads(FileCache(paths, "1 1000"))
    store(paths, parse_content_message(message)[2], bytes(2 * MIB))
    reads.record(message)
    read = memoryview(request(Opcode.READ, 2, 5, READ_IN.pack(1, 0, size_bytes, 0, 0, 0)))
    assert bool(reads.prepare(2, 5, read, 0.0)) == is_cached


def test_a_version_takes_only_the_room_of_what_was_read(paths):
    for version in range(50):
        store(paths, b"%d" % version, bytes(PAGE))
    store(paths, b"next", data := os.urandom(2 * MIB))
    assert (load(paths, b"0", 0, PAGE), load(paths, b"next")) == (bytes(PAGE), data)


def test_a_range_that_is_stored_again_gets_another_key_stream(paths):
    streams = set()
    for _ in range(3):
        store(paths, b"a", bytes(2 * PAGE))  # zeros show the stream itself
        (file,) = (paths.state_dir / FOLDER).iterdir()
        stream = file.read_bytes()
        streams |= {stream[at : at + 16] for at in range(0, 2 * PAGE, 16)}
    assert len(streams) == 3 * 2 * PAGE // 16


def test_a_load_joins_the_pages_of_several_stores(paths):
    old, new = os.urandom(4 * PAGE), os.urandom(2 * PAGE)
    store(paths, b"a", old)
    store(paths, b"a", new, PAGE)
    assert load(paths, b"a", 2 * PAGE, 2 * PAGE) == new[PAGE:] + old[3 * PAGE :]
    assert load(paths, b"a", 0, 5 * PAGE) == b""
