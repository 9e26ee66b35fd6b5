"""The tables of docs/admin/configuration.md against the keys and defaults of openmosix.toml."""

import re
import tomllib
from pathlib import Path

import msgspec
import pytest

from omdiscd.configuration.config import Config, Hpc
from omdiscd.configuration.sections import BalancingForm, FilesForm, MigrationForm

PAGE = (Path(__file__).resolve().parents[2] / "docs/admin/configuration.md").read_text()
# Config keeps these sections as plain dictionaries.
FORMS = {"balancing": BalancingForm, "migration": MigrationForm, "mfs": FilesForm, "hpc": Hpc}


def documented(section: str) -> dict[str, object]:
    """The keys in the tables of a section, with the defaults that they state."""
    text = PAGE.partition(f"\n## [{section}]\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(\w+)` \| `(.+?)` \| \S", text, re.MULTILINE)
    return tomllib.loads("\n".join(f"{key} = {default}" for key, default in rows))


@pytest.mark.parametrize("section", Config.__struct_fields__)
def test_every_key_is_documented_with_its_default(section: str) -> None:
    defaults = FORMS[section]() if section in FORMS else getattr(Config(), section)
    assert isinstance(defaults, msgspec.Struct), f"add the form of [{section}] to FORMS"
    assert documented(section) == msgspec.json.decode(msgspec.json.encode(defaults))


def test_every_documented_section_exists() -> None:
    assert set(re.findall(r"^## \[(\w+)\]$", PAGE, re.MULTILINE)) == set(Config.__struct_fields__)
