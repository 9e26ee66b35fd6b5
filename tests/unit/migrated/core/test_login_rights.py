"""Which security labels keep a process at home."""

import pytest

from migrated.core.login_rights import is_enforcing


@pytest.mark.parametrize(
    "label",
    [
        "unconfined",
        "vscode (unconfined)",
        "vscode//&unconfined (unconfined)",
        "snap.code.code (complain)",
        "unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023",
        "system_u:system_r:unconfined_service_t:s0",
    ],
)
def test_the_label_of_a_desktop_s_terminal_enforces_nothing(label: str) -> None:
    assert not is_enforcing(label)


@pytest.mark.parametrize(
    "label",
    [
        "complain (enforce)",
        "man (kill)",
        "one//&two (mixed)",
        "man//&unconfined (enforce)",
        "unconfined-helper (enforce)",
        "a:b:unconfined_t:c (enforce)",
        "user_u:user_r:user_t:s0",
        "unconfined_u:unconfined_r:sandbox_t:s0:c1,c2",
    ],
)
def test_other_labels_do(label: str) -> None:
    assert is_enforcing(label)
