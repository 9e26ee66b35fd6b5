"""A bounded dictionary keeps the keys that were assigned last."""

from omprotocol.bounded_dict import BoundedDict


def test_assigning_renews_a_key_and_reading_does_not():
    table = BoundedDict(2)
    table.update(a=1, b=2)
    table["a"] = table["b"] + 1
    assert table["b"] == table.setdefault("b", 0) == 2
    table.setdefault("c", 4)
    assert list(table.items()) == [("a", 3), ("c", 4)]
