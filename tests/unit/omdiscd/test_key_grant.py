import pytest

from omdiscd.io.node_key import NodeKey
from omdiscd.joining.key_grant import KeyGrant, open_grant, seal_grant

SENDER, RECIPIENT, THIEF = (NodeKey(bytes([number]) * 32) for number in (1, 2, 3))
OLD_KEY, NEW_KEY = b"o" * 32, b"n" * 32
GRANT = KeyGrant(NEW_KEY, frozenset({SENDER.node_id, RECIPIENT.node_id}))
SEALED = seal_grant(GRANT, SENDER, RECIPIENT.node_id, OLD_KEY)


def test_the_recipient_opens_it():
    assert NEW_KEY not in SEALED
    assert open_grant(SEALED, RECIPIENT, SENDER.node_id, OLD_KEY) == GRANT


@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param((SEALED, THIEF, SENDER.node_id, OLD_KEY), id="read by another"),
        pytest.param(
            (seal_grant(GRANT, THIEF, RECIPIENT.node_id, OLD_KEY), RECIPIENT, SENDER.node_id, OLD_KEY), id="forged"
        ),
        pytest.param((SEALED, SENDER, RECIPIENT.node_id, OLD_KEY), id="reflected"),
        pytest.param((SEALED, RECIPIENT, SENDER.node_id, NEW_KEY), id="replayed"),
        pytest.param((SEALED[:-1], RECIPIENT, SENDER.node_id, OLD_KEY), id="cut short"),
    ],
)
def test_anything_else_is_refused(arguments):
    with pytest.raises(ValueError, match="not authentic"):
        open_grant(*arguments)
