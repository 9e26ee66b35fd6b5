"""The public names of release 0.1.0 are importable from their old paths, with a warning where they have moved."""

import importlib
import warnings

import pytest

from migrated.home.journal import Journal
from omcompat.migrated_names import MEMBERS
from tests.support.paths import TESTS


def test_every_public_name_of_the_first_release_is_importable():
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        missing = [
            f"{module}.{name}"
            for module, *names in map(str.split, (TESTS / "samples/0.1.0/public-names.txt").read_text().splitlines())
            for name in names
            if not hasattr(importlib.import_module(module), name)
        ]
    assert missing == []


def test_an_old_path_gives_the_same_object_and_names_the_new_path():
    with pytest.warns(
        DeprecationWarning, match="migrated.journal.Journal is now migrated.home.journal.Journal"
    ) as seen:
        from migrated.journal import Journal as Old
    assert Old is Journal
    assert seen[0].filename == __file__


def test_what_never_existed_is_an_import_error():
    with pytest.raises(ImportError):
        from migrated.journal import Diary  # noqa: F401
    with pytest.raises(ImportError):
        import migrated.network.nothing  # noqa: F401


def test_renamed_members_lead_to_their_new_names():
    for module, members in MEMBERS.items():
        for old, new in members.items():
            owner, member = old.split(".")
            probe = type(
                "Probe", (), {member: vars(getattr(importlib.import_module(f"migrated.{module}"), owner))[member]}
            )()
            setattr(probe, new, 7)
            with pytest.warns(DeprecationWarning, match=f"is now {new}"):
                assert getattr(probe, member) == 7
