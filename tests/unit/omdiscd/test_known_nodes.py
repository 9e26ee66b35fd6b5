from omdiscd.configuration.known_nodes_file import load_known_nodes, save_known_nodes
from omdiscd.core.known_nodes import KnownNode, KnownNodes

KEY, OTHER_KEY = bytes(32), b"k" * 32


def heard(node, node_id, since=0.0):
    return KnownNode(node, f"10.0.0.{node}", 5428, "", node_id, since)


def test_a_machine_is_followed_to_its_new_number():
    known = KnownNodes()
    assert known.note(heard(2, "aa", since=1.0))
    assert not known.note(heard(2, "aa", since=2.0))
    assert known.note(heard(42, "aa", since=3.0))
    assert known.note(heard(2, "bb"))
    assert [(one.node, one.since, one.former) for one in known] == [(42, 1.0, (2,)), (2, 0.0, ())]
    assert (known.successor(2), known.successor(3)) == (42, 0)
    assert known.has_had(42, 2)
    assert not known.has_had(2, 42)


def test_an_upgraded_node_replaces_its_entry_without_an_id():
    known = KnownNodes()
    for node, node_id in (2, ""), (3, ""), (2, "aa"):
        known.note(heard(node, node_id))
    assert [(one.node, one.node_id) for one in known] == [(3, ""), (2, "aa")]


def test_the_nodes_of_another_cluster_are_forgotten(tmp_path):
    known = KnownNodes([heard(2, "aa")])
    save_known_nodes(tmp_path, KEY, known)
    assert load_known_nodes(tmp_path, KEY) == known
    assert load_known_nodes(tmp_path, OTHER_KEY) == KnownNodes()
