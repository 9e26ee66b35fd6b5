"""A private uid is none that an account of the host has or may map."""

from pathlib import Path

import pytest

from migrated.daemon import guest_uids
from migrated.daemon.guest_uids import PRIVATE_UIDS, NoUidForGuest, uid_for_guest

ALICE = [(1000, "alice")]


@pytest.fixture(autouse=True)
def subuid(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(guest_uids, "why_unavailable", lambda: "")
    monkeypatch.setattr(guest_uids, "_DELEGATIONS", path := tmp_path / "subuid")
    return path


def test_only_root_keeps_its_uid() -> None:
    assert uid_for_guest([(0, "root")], 2, declared=False) == 0
    assert uid_for_guest(ALICE, 2, declared=True) in PRIVATE_UIDS


def test_none_is_given_that_a_user_may_map(subuid: Path) -> None:
    subuid.write_text("# a comment\nbob:100000:65536\n")
    assert uid_for_guest(ALICE, 2, declared=False) in PRIVATE_UIDS
    subuid.write_text(f"bob:{PRIVATE_UIDS.start}:{len(PRIVATE_UIDS)}\n")
    with pytest.raises(NoUidForGuest, match=r"to its own accounts, .* takes only declared accounts"):
        uid_for_guest(ALICE, 2, declared=False)


def test_none_is_given_that_an_account_has(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guest_uids, "account_name", lambda _: "alice")
    assert uid_for_guest(ALICE, 2, declared=True) == 0
    with pytest.raises(NoUidForGuest):
        uid_for_guest(ALICE, 2, declared=("bob",))
