"""Which security labels keep a process at home."""

import pytest

from migrated.core.login_rights import is_enforcing


@pytest.mark.parametrize(
    "label",
    ["unconfined", "vscode (unconfined)", "snap.code.code (complain)", "unconfined_u:unconfined_r:unconfined_t:s0"],
)
def test_the_label_of_a_desktop_s_terminal_enforces_nothing(label: str) -> None:
    assert not is_enforcing(label)


@pytest.mark.parametrize("label", ["complain (enforce)", "man (kill)", "one//&two (mixed)", "user_u:user_r:user_t:s0"])
def test_other_labels_do(label: str) -> None:
    assert is_enforcing(label)
