"""The version is the same wherever it is shown, and every later commit has a higher one."""

import os
import re
import shutil
import subprocess
import sys

import msgspec
import pytest

import omdiscd
from moscmd import command
from omdiscd.wire.messages import ReleaseName
from omprotocol import version
from tests.support.paths import CHECKOUT

NOON = 1_800_014_400  # 2027-01-15 12:00:00 UTC


def git(tree, *arguments, at=NOON):
    person = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    environment = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": f"{at} +0900"}
    subprocess.run(["git", "-C", tree, *person, *arguments], env=environment, check=True, capture_output=True)


def version_of(tree):
    printed = subprocess.check_output([sys.executable, tree / "setup/version.py"], text=True)
    assert (tree / "omprotocol/VERSION").read_text() == printed
    return printed.strip()


@pytest.fixture
def tree(tmp_path):
    """The files that the version depends on, without git."""
    for name in "setup/version.py", "omprotocol/__init__.py", ".gitattributes", ".gitignore":
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / name, tmp_path / "tree" / name)
    script = tmp_path / "tree/setup/version.py"  # the checkout may itself come from an archive
    script.write_text(re.sub(r'_ARCHIVED_AT = "\d+"', '_ARCHIVED_AT = "$Format:%ct$"', script.read_text()))
    return tmp_path / "tree"


@pytest.fixture
def clone(tree):
    git(tree, "init")
    git(tree, "add", ".")
    git(tree, "commit", "-m", "first")
    return tree


def test_daemon_commands_and_view_show_the_stored_version():
    stored = (CHECKOUT / "omprotocol/VERSION").read_text().strip()
    assert {omdiscd.__version__, command.VERSION, version.VERSION} == {stored}
    assert msgspec.convert(stored, ReleaseName), "the releases drop an announcement with any other text"


@pytest.mark.history
def test_a_later_commit_is_newer_also_in_the_same_second_or_by_a_slow_clock(clone):
    versions = [version_of(clone)]
    for at in NOON, NOON - 5000, NOON + 13 * 3600:
        git(clone, "commit", "--allow-empty", "-m", "next", at=at)
        versions.append(version_of(clone))
    assert versions == ["0.3.20270115.120000", "0.3.20270115.120001", "0.3.20270115.120002", "0.3.20270116.10000"]


@pytest.mark.history
def test_a_shallow_clone_and_an_archive_have_the_version_of_their_commit(clone, tmp_path):
    git(clone, "commit", "--allow-empty", "-m", "next", at=NOON + 60)
    git(tmp_path, "clone", "--depth=1", clone.as_uri(), "shallow")
    git(clone, "archive", "-o", tmp_path / "archive.zip", "HEAD")
    shutil.unpack_archive(tmp_path / "archive.zip", clone / "archive")
    git(clone, "commit", "--allow-empty", "-m", "of the repository around the archive", at=NOON + 120)
    assert version_of(tmp_path / "shallow") == version_of(clone / "archive") == "0.3.20270115.120100"


def test_a_copy_without_history_has_the_time_of_its_last_change(tree):
    os.utime(tree / "omprotocol/__init__.py", (NOON, NOON))
    assert version_of(tree) == "0.3.20270115.120000"


def test_a_source_distribution_keeps_its_version(tree):
    (tree / "PKG-INFO").touch()
    (tree / "omprotocol/VERSION").write_text("0.3.20261231.1\n")
    assert version_of(tree) == "0.3.20261231.1"
