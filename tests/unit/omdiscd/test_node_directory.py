"""Nodes by address and announced name."""

from types import SimpleNamespace
from typing import Any

import pytest

from omdiscd.admin.interfaces import NoMigration
from omdiscd.services.node_directory import NodeDirectory
from omprotocol.errors import MosixError


def directory(*others: tuple[int, str, bool]) -> NodeDirectory:
    members = [
        SimpleNamespace(node=node, name=name, addresses=(f"10.0.0.{node}", f"10.1.0.{node}"), is_up=is_up, state="")
        for node, name, is_up in others
    ]
    node: Any = SimpleNamespace(own_node=1, number=1, name="alpha", addresses=("10.0.0.1",), members=lambda: members)
    return NodeDirectory(node, NoMigration(), lambda _node: "")


@pytest.mark.parametrize(("text", "node"), [("alpha", 1), ("DB_1", 2), ("10.1.0.2", 2), ("moved", 4)])
def test_a_node_is_found(text: str, node: int) -> None:
    assert directory((2, "db-1", True), (3, "moved", False), (4, "moved", True)).find(text) == node


@pytest.mark.parametrize(("text", "code"), [("debian", "ambiguous-node"), ("alpha.elsewhere.org", "no-such-node")])
def test_no_node_is_guessed(text: str, code: str) -> None:
    with pytest.raises(MosixError) as caught:
        directory((2, "debian", True), (3, "debian", True)).find(text)
    assert caught.value.code == code
