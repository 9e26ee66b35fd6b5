"""The token's form, editing openmosix.toml, and undoing the changes of a join that fails."""

import tomllib
from pathlib import Path

import pytest

from omdiscd.joining.file_changes import FileChanges
from omdiscd.joining.toml_editing import with_keys, with_network_keys
from omprotocol.errors import MosixError
from omprotocol.join_token import SECRET_BYTES, JoinToken

TOKEN = JoinToken("10.77.0.1", 5427, bytes(range(SECRET_BYTES)))


def test_a_token_is_read_as_it_was_written() -> None:
    assert JoinToken.parse(TOKEN.text()) == TOKEN
    assert "secret" not in repr(TOKEN)


@pytest.mark.parametrize(
    "text", ["", TOKEN.text()[:-1], TOKEN.text().replace("5427", "65536"), TOKEN.text().replace("77", "777")]
)
def test_a_damaged_token_is_refused_without_being_repeated(text: str) -> None:
    with pytest.raises(MosixError) as caught:
        JoinToken.parse(text)
    assert caught.value.code == "bad-token"
    assert TOKEN.text()[-20:-1] not in caught.value.message


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# nothing yet",
        "\ufeff[network] # ours\r\nmulticast_ttl = 2\r\n[mfs]\r\nenabled = false",
        "[mfs]\n#[network]\n",
    ],
)
def test_keys_are_added_and_every_line_is_kept(text: str) -> None:
    added = {"label": "lab", "multicast": False, "seeds": ["10.0.0.1"]}
    changed = with_network_keys(text, added)
    assert tomllib.loads(changed.lstrip("\ufeff"))["network"].items() >= added.items()
    assert [line for line in changed.splitlines() if line in text.splitlines()] == text.splitlines()


@pytest.mark.parametrize(
    "text",
    [
        "[migration]\nrecover = true\nnames = ['a']  # old\n",
        "[migration]\nnames = [\n  'a',\n]\nrecover = true",
        "migration = { recover = true }\n",
        "migration.recover = true\n",
        "migration.recover = true\nmigration.names = []\n",
    ],
)
def test_a_key_is_set_in_any_layout(text):
    changed = with_keys(text, "migration", {"names": ["a", "b"]})
    assert tomllib.loads(changed) == {"migration": {"recover": True, "names": ["a", "b"]}}


def test_a_heading_inside_a_string_is_left_alone():
    changed = with_network_keys('a = """\n[network]\n"""\n', {"label": "lab"})
    assert tomllib.loads(changed) == {"a": "[network]\n", "network": {"label": "lab"}}


@pytest.mark.parametrize("text", ["[network", "network = 3\n"])
def test_a_text_that_cannot_be_edited_is_refused(text):
    with pytest.raises(ValueError):
        with_network_keys(text, {"label": "lab"})


def test_a_failure_undoes_every_change(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_bytes(b"before")
    old.chmod(0o400)

    def change() -> None:
        with FileChanges() as changes:
            changes.write(old, b"after", 0o644)
            changes.write(new, b"made", 0o600)
            assert (old.read_bytes(), old.stat().st_mode & 0o777, new.stat().st_mode & 0o777) == (
                b"after",
                0o400,
                0o600,
            )
            changes.write(tmp_path / "missing" / "file", b"", 0o644)

    with pytest.raises(MosixError, match="cannot be written"):
        change()
    assert [(path, path.read_bytes()) for path in tmp_path.iterdir()] == [(old, b"before")]
