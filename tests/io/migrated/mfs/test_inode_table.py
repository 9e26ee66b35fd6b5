"""A node is not confused with another file that has taken its inode number."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from migrated.mfs.server.inode_table import NodeTable


def test_a_number_that_is_used_again_by_another_kind_is_stale(tmp_path: Path) -> None:
    (tmp_path / "name").touch()
    nodes = NodeTable(os.open(tmp_path, os.O_PATH))
    try:
        node, _ = nodes.lookup(nodes.root, b"name")
        (tmp_path / "name").unlink()
        os.mkfifo(tmp_path / "name")
        node.key = node.key[0], (tmp_path / "name").stat().st_ino  # ext4 usually reuses the number anyway
        assert nodes.open_file(node.id, os.O_RDONLY) is None
        with pytest.raises(OSError, match="moved") as raised:
            nodes.status(node.id)
        assert raised.value.errno == errno.ESTALE
    finally:
        nodes.close()


def created(nodes, parent, name):
    with open(os.open(name, os.O_RDONLY, dir_fd=parent.fd), "rb") as file:
        return nodes.adopt_open(file.fileno(), parent, name)


@pytest.mark.parametrize("find", [NodeTable.lookup, NodeTable.hold, created])
def test_a_lost_name_does_not_lead_to_the_file_that_has_its_number_now(tmp_path, monkeypatch, find):
    """To the table, a rename looks like the reuse of the number."""
    monkeypatch.chdir("/proc/self/fd")
    (tmp_path / "table").touch()
    with closing(NodeTable(os.open(tmp_path, os.O_PATH))) as nodes:
        old, _ = nodes.lookup(nodes.root, b"table")
        (tmp_path / "table").rename(tmp_path / "lock")
        (tmp_path / "table").touch()
        new, _ = find(nodes, nodes.root, b"lock")
        with pytest.raises(OSError, match="moved"):
            nodes.get(old.id)

        nodes.forget(old.id, 1)
        os.link(tmp_path / "lock", tmp_path / "second name")
        assert find(nodes, nodes.root, b"second name")[0] is new
