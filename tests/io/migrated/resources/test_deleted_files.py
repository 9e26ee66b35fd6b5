"""A process's deleted files are reopened through the process that holds them, and its memfds are recreated."""

import fcntl
import os
import subprocess
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from migrated.inplace.attachments import Attachments
from migrated.inplace.snapshot import BodySnapshot
from migrated.linux.credentials import Credentials
from migrated.probe.maps import SHARED_ANONYMOUS, Mapping
from migrated.resources.files.held_files import HeldFiles
from migrated.resources.files.injected_files import InjectedFiles
from migrated.resources.files.memfd import NewMemfds, read_memfds
from omprotocol import linux_calls
from tests.support.interpreter import PYTHON

pytestmark = pytest.mark.root
PROGRAM = """
import fcntl, mmap, os, sys
file = open(sys.argv[1], "w+b", buffering=0)
file.write(b"a deleted file")
os.unlink(sys.argv[1])
memory = os.memfd_create("named", os.MFD_ALLOW_SEALING)
os.ftruncate(memory, 1 << 30)
os.pwrite(memory, b"far away", 1 << 29)
fcntl.fcntl(memory, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)
mapped = mmap.mmap(memory, 4096, offset=1 << 29), mmap.mmap(file.fileno(), 14, mmap.MAP_PRIVATE, mmap.PROT_READ)
os.write(1, b"x")
os.read(0, 1)
"""


def test_deleted_files_and_memfds_are_reopened(tmp_path: Path) -> None:
    command = [PYTHON, "-c", PROGRAM, str(tmp_path / "doomed")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.read(1) == b"x"
        snapshot = BodySnapshot(process.pid)
        try:
            state = snapshot.state
            memories = read_memfds({process.pid: state}, 1 << 20)
            assert read_memfds({process.pid: state}, 10) == []
            root = Credentials(0, 0)
            memfds = NewMemfds(memories, Attachments())
            with closing(InjectedFiles(root, HeldFiles(root, process.pid), memfds)) as files:
                ends = {file.link.split("/")[-1]: files.descriptor_for(file) for file in state.files}
                deleted, memory = ends["doomed (deleted)"], ends["memfd:named (deleted)"]
                assert deleted is not None
                assert memory is not None
                assert os.lseek(deleted, 0, os.SEEK_CUR) == 14
                assert os.pread(deleted, 99, 0) == b"a deleted file"
                assert os.fstat(memory).st_size == 1 << 30
                assert os.pread(memory, 8, 1 << 29) == b"far away"
                assert fcntl.fcntl(memory, linux_calls.F_GET_SEALS) == linux_calls.F_SEAL_SHRINK
                mappings, ours = files.mapped_files(state, root)
                assert {os.pread(ours[one.name], 8, one.offset) for one in mappings if one.name in ours} == {
                    b"far away",
                    b"a delete",
                }
                assert [one.start for one in mappings] == [one.start for one in state.mappings]
                # A file on another file system may have the same inode number.
                doomed = next(file for file in state.files if file.link.endswith("doomed (deleted)"))
                assert files.descriptor_for(msgspec.structs.replace(doomed, link="/dev/shm/doomed (deleted)")) is None
                anonymous = Mapping(0, 4096, "rw-s", 0, doomed.inode, SHARED_ANONYMOUS)
                state = msgspec.structs.replace(state, mappings=[anonymous])
                assert files.mapped_files(state, root) == ([anonymous], {})
        finally:
            snapshot.release(kill=True)
