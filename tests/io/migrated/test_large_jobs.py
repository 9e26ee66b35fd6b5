"""What a move reads for each thread or mapped file does not grow with their number."""

import contextlib
import mmap
import os
import subprocess
import sys
from collections import Counter

import pytest

from migrated.probe import file_users, tree_ids
from migrated.probe.maps import read_threads
from migrated.probe.same_files import _find_places
from migrated.ptrace import tracee
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.resources.mappings import server_files

COUNT = 100
THREADS = f"""import sys, threading
for _ in range({COUNT}): threading.Thread(target=threading.Event().wait, daemon=True).start()
print(flush=True); sys.stdin.read()"""


@pytest.fixture
def count_calls(monkeypatch):
    calls = Counter()

    def count(module, name):
        original = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *arguments: calls.update([name]) or original(*arguments))
        return calls

    return count


@pytest.fixture
def threaded():
    with subprocess.Popen([sys.executable, "-c", THREADS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        job.stdout.readline()
        yield job


def test_each_thread_s_id_is_searched_for_once(threaded, count_calls):
    calls, pids = count_calls(tree_ids, "innermost_id"), [threaded.pid]
    ids, tids = tree_ids.TreeIds(lambda: pids), read_threads(threaded.pid)
    assert all(tid in ids for tid in tids)
    assert calls["innermost_id"] == COUNT + 1
    assert os.getpid() not in ids
    pids.clear()
    assert tids[-1] not in ids, "its process has left the tree"


@pytest.mark.root
def test_the_threads_of_a_process_share_one_search_for_a_system_call_instruction(threaded, count_calls):
    calls = count_calls(tracee, "read_layout")
    with stopped_transparently(threaded.pid):
        assert calls["read_layout"] == 1


@pytest.fixture
def files(tmp_path):
    for number in range(COUNT):
        (tmp_path / str(number)).write_bytes(b"x")
    return [tmp_path / str(number) for number in range(COUNT)]


def key(path):
    return path.stat().st_dev, path.stat().st_ino


def test_a_server_s_files_are_not_all_read_for_each_that_is_mapped(files, count_calls):
    calls, served = count_calls(server_files, "open_files"), server_files.ServerFiles(os.getpid())
    with contextlib.ExitStack() as opened:
        for path in files:
            link = f"/proc/{os.getpid()}/fd/{opened.enter_context(path.open()).fileno()}"
            assert served.find(key(path)[1], str(path)) == {key(path): link}
        assert calls["open_files"] <= 2
        for path in files[::7] + files[::-11]:
            assert served.find(key(path)[1], str(path)).keys() == {key(path)}
        assert calls["open_files"] <= 3
        assert key(files[0]) in served.find(key(files[0])[1], "/renamed")
    assert key(files[0]) not in served.find(key(files[0])[1], str(files[0]))


@pytest.mark.root
def test_one_search_finds_another_user_of_any_file(files, count_calls, monkeypatch):
    monkeypatch.setattr(file_users, "possible_holders", lambda *_: [os.getpid()])
    calls, read_only = count_calls(file_users, "_links"), dict.fromkeys(map(key, files), False)
    assert not file_users.is_used_outside(read_only, ())
    assert not file_users.is_used_outside(read_only, {os.getpid()})
    assert calls["_links"] == 1
    with files[-1].open("rb"):
        assert not file_users.is_used_outside(read_only, ())
        assert file_users.is_used_outside(read_only | {key(files[-1]): True}, ())
    with files[-1].open("r+b") as file, mmap.mmap(file.fileno(), 0):
        assert file_users.is_used_outside(read_only, ())
        assert not file_users.is_used_outside(read_only, {os.getpid()})


def test_a_mapping_is_found_in_the_one_with_which_the_kernel_has_merged_it():
    wanted = [f"map_files/{at:x}-{at + 0x1000:x}" for at in (0x1000, 0x2000, 0x3000, 0x4000, 0x10000)]
    merged, last = "map_files/2000-4000", "map_files/f000-11000"
    assert list(_find_places(wanted, {last, merged, "fd/0"}).values()) == [None, merged, merged, None, last]
