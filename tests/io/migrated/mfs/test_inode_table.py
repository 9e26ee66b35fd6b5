"""A node is not confused with a file of another type that has taken its name and inode number."""

import errno
import os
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
