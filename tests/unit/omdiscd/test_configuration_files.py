"""Map, openmosix.config and openmosix.toml as editors save them, and what is said about mistakes in them."""

import codecs
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from omdiscd.configuration import settings
from omdiscd.configuration.config import load_config
from omdiscd.configuration.openmosix_config import parse_openmosix_config, read_openmosix_config
from omdiscd.configuration.settings import Options, load_config_and_interfaces, load_settings
from omdiscd.joining.toml_editing import with_keys
from omprotocol import cluster_key, timeouts
from omprotocol.errors import MosixError
from omprotocol.map_files import read_map
from omprotocol.paths import Paths
from omprotocol.text_files import LIMIT_BYTES, read_for_editing
from omprotocol.this_machine import find_own

FILES = [
    (read_map, "1 10.77.0.1 3\n2 10.0.0.2 alias\n"),
    (read_openmosix_config, 'AUTODISC=1\nAUTODISCIF="eth1 eth2"\nBLOCK=yes\n'),
    (load_config, '[network]\nmulticast_ttl = 2\nseeds = ["node1"]\n'),
]
WAYS_TO_SAVE: dict[str, Callable[[str], bytes]] = {
    "bom": lambda text: codecs.BOM_UTF8 + text.encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "trailing comments": lambda text: text.replace("\n", "  # rack A\n").encode(),
    "latin-1 comments": lambda text: text.replace("\n", "\t# B\xfcro \x85 more\n").encode("latin-1"),
    "unicode line separator": lambda text: ("# one\u2028two\n" + text).encode(),
    "no last newline": lambda text: text.rstrip().encode(),
}


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    return Paths(tmp_path, tmp_path, tmp_path)


@pytest.mark.parametrize("way", WAYS_TO_SAVE)
@pytest.mark.parametrize(("read", "text"), FILES, ids=["map", "config", "toml"])
def test_the_way_of_saving_changes_nothing(tmp_path: Path, read: Callable[[Path], object], text: str, way: str) -> None:
    (tmp_path / "plain").write_text(text)
    (tmp_path / "saved").write_bytes(WAYS_TO_SAVE[way](text))
    assert read(tmp_path / "saved") == read(tmp_path / "plain")
    assert getattr(read(tmp_path / "saved"), "warnings", ()) == ()


@pytest.mark.parametrize(("read", "text"), FILES, ids=["map", "config", "toml"])
def test_a_file_that_is_too_big_is_refused(tmp_path: Path, read: Callable[[Path], object], text: str) -> None:
    (tmp_path / "big").write_text(text + "#\n" * (LIMIT_BYTES // 2))
    with pytest.raises(MosixError, match="big: the file is too big"):
        read(tmp_path / "big")


@pytest.mark.parametrize(("read", "text"), FILES, ids=["map", "config", "toml"])
def test_a_fifo_is_refused_and_carriage_returns_are_cheap(tmp_path, read, text):
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(MosixError, match="fifo: this is a FIFO"):
        read(tmp_path / "fifo")
    (tmp_path / "plain").write_text(text)
    (tmp_path / "returns").write_bytes(b"\r" * 200_000 + text.encode())
    assert read(tmp_path / "returns") == read(tmp_path / "plain")


@pytest.mark.parametrize(("read", "text"), FILES, ids=["map", "config", "toml"])
def test_a_file_in_utf_16_is_refused_with_the_cure(tmp_path, read, text):
    (tmp_path / "saved").write_text(text, encoding="utf-16")
    with pytest.raises(MosixError, match=r"saved, line 1: .* save the file as UTF-8"):
        read(tmp_path / "saved")


OUTSIZED = {
    "dotted key": ("a" + ".a" * 20_000 + " = 1", "line 3: .*more than 1000 keys"),
    "dotted heading": ("[a" + '."#"' * 20_000 + "]", "line 3: .*more than 1000 keys"),
    "key after strings": (
        'a = """x""""\nb = \'\\\'\nc = { d = "\\"#", e' + ".e" * 20_000 + " = 1 }",
        "line 5: .*more than 1000 keys",
    ),
    "nested lists": ("a = " + "[" * 5000 + "]" * 5000, "more than 1000 keys"),
    "fewer nested lists": ("a = " + "[" * 900 + "]" * 900, "nested too deeply"),
    "long list": ("a = [" + "1," * 400_000 + "]", "line 3: .*more than 10000 entries"),
    "digits": ("a = " + "1" * 100_000, "not valid TOML"),
    "open strings": ("a = " + '"\\' * 100_000, "not valid TOML"),
    "size": ("#" * LIMIT_BYTES, "too big"),
}


@pytest.mark.parametrize("name", OUTSIZED)
def test_the_daemon_and_the_commands_have_the_same_limits(paths, monkeypatch, name):
    text, said = OUTSIZED[name]
    paths.config_file.write_text(f"[timeouts]\nscale = 3\n{text}\n")
    with pytest.raises(MosixError, match=said):
        load_config(paths.config_file)
    monkeypatch.setenv("OPENMOSIX_ETC_DIR", str(paths.etc_dir))
    assert timeouts.scale.__wrapped__() == 1
    with pytest.raises(ValueError, match=r"limit|more than|nested too deeply|in a string"):
        with_keys(read_for_editing(paths.config_file), "balancing", {"lend": True})


def test_comments_and_strings_do_not_count_as_keys(paths, monkeypatch):
    programs = ", ".join(f'"/opt/a.b/[c]={number}"' for number in range(2000))
    text = "# a.b = [\n" * 2000 + f"[timeouts]\nscale = 3\n[balancing]\nexclude_programs = [{programs}]\n"
    paths.config_file.write_text(text)
    monkeypatch.setenv("OPENMOSIX_ETC_DIR", str(paths.etc_dir))
    assert load_config(paths.config_file).timeouts.scale == timeouts.scale.__wrapped__() == 3


def test_an_openmosix_config_of_too_many_lines_is_refused():
    with pytest.raises(MosixError, match="line 1001: more than 1000 lines"):
        parse_openmosix_config("A=1\n" * 200_000)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (b"[hpc]\nenable = false\n", "line 2: unknown key 'enable' in [hpc]; did you mean enabled?"),
        (b"[hpc]\nenabled = true\n[mfs]\nenabled = 'no'", 'line 4: mfs.enabled must be true or false, not "no"'),
        (b"# policy = 1\n[balancing]\npolicy = 'fast'", 'line 3: balancing.policy must be one of "mosix", '),
        (b"\nmigration = { lease = 3 }", "line 2: unknown key 'lease' in [migration]; did you mean lease_s?"),
        (b"[migration]\nwaive_cpu_features = ['avx2', 'bmi3']", "line 2: 'bmi3' is no processor feature that can be"),
        (b"[migration]\nwaive_cpu_features = ['xsave']", "line 2: 'xsave' is no processor feature that can be waived"),
        (b"[migration]\nlast_port = 2", "line 2: migration.first_port (4661) is above last_port (2)"),
        (b"\n[Network]\n", "line 2: unknown section [Network]; did you mean network?"),
        (b"[network.more]\n", "line 1: unknown key 'more' in [network]"),
        (b"[[network]]\n", "line 1: network must be a section"),
        (b"seeds = []\n", "line 1: the key 'seeds' must stand below the heading of its section"),
        (b"lend = true\n", "line 1: the key 'lend' must stand below the heading of its section, [balancing]"),
        (b"[network]\nlend = true\n", "line 2: unknown key 'lend' in [network]; it belongs in [balancing]"),
        (b"[network]\nseeds = ['10.77.0.999']", "line 2: network.seeds: '10.77.0.999' is neither"),
        (b"[network]\nseeds = ['a, b']", "line 2: network.seeds: 'a, b' is neither"),
        (b"[network]\nseeds = [1]", "line 2: network.seeds must be a list"),
        (b"[network]\naddress = '10.0.0.256'", "line 2: network.address: '10.0.0.256' is not an IPv4 address"),
        (b"[network]\ngroup = '10.0.0.1'", "line 2: network.group: '10.0.0.1' is not a multicast address"),
        (b"[network]\nlabel = 'a b'", "line 2: network.label must be up to 32 letters"),
        (b"[network]\ninterfaces = [eth1]", "line 2: not valid TOML (Invalid value); text needs straight quotes"),
        (b"[network]\ninterfaces = ['eth1'\n", "line 2: not valid TOML"),
        (b"[mfs]\nmount_point = '/B\xfcro'", "line 2: mfs.mount_point is not UTF-8"),
        (b"[mfs]\nmount_point = 'mfs'", "line 2: mfs.mount_point must be an absolute path"),
        (b"[mfs]\n\0\0", "line 2: this is not plain text"),
    ],
)
def test_a_mistake_in_the_toml_file_gets_file_line_and_cause(paths: Paths, text: bytes, said: str) -> None:
    paths.config_file.write_bytes(text)
    with pytest.raises(MosixError) as refused:
        load_config_and_interfaces(Options(("lo",)), paths)
    assert refused.value.message.startswith(f"{paths.config_file}, {said}")


def test_seeds_may_be_host_names(paths: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = {"n1": "10.77.0.1", "10.77.0.2": "10.77.0.2", "localhost": "127.0.0.1"}
    monkeypatch.setattr(settings, "resolve", hosts.get)
    cluster_key.make(paths.cluster_key)
    paths.config_file.write_text("[network]\nseeds = ['n1', 'gone', '10.77.0.2', 'localhost']\n")
    loaded = load_settings(Options(("lo",)), paths)
    assert loaded.config.network.seeds == ("10.77.0.1", "10.77.0.2")
    assert "line 2: the seed 'gone' is ignored" in loaded.warnings[0]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("BLOK=yes", "unknown variable; did you mean BLOCK?"),
        ("block=yes", "unknown variable; did you mean BLOCK?"),
        ("BLOCK = yes", "no blanks around ="),
        ("AUTODISC=maybe", "expected yes or no"),
        ("MYOMID=0", "a node number is 1 to 65535"),
        ("NODESPEED=fast", "expected a whole number"),
        ("AUTODISCIF=a,b,c,d,e,f,g", "at most 6 interfaces"),
    ],
)
def test_a_wrong_line_of_the_original_file_is_ignored_with_a_warning(line: str, cause: str) -> None:
    config = parse_openmosix_config(f"# first\n{line}\nMFS=no\n", "the-file")
    (warning,) = config.warnings
    assert warning.startswith(f"the-file, line 2: {line!r} is ignored: ")
    assert cause in warning
    assert config.variables == {"MFS": "no"}


def test_the_cost_parameters_are_said_to_have_no_effect() -> None:
    assert "line 1: MFSCOSTS has no effect" in parse_openmosix_config("MFSCOSTS='1 2 3 4 5 6'").warnings[0]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("#\n1 10.0.0.1\n", "line 2: Bad Table Input: 1 10.0.0.1 (expected three fields"),
        ("1 10.0.1 3\n", "line 1: Bad Table Input: 1 10.0.1 3 (10.0.1 is not four numbers"),
        ("5 10.0.0.1 3\n\n1 10.1.0.1 5\n", "line 3: Conflicting node numbers: node 5 is listed twice (also in line 1)"),
        ("1 10.0.0.1 3\n9 10.1.0.1 alias\n", "line 2: Alias 10.1.0.1 is for node 9"),
        ("3 10.77.0.3 1\n1 127.0.1.1 1\n", "line 2: Node 1 is at 127.0.1.1, which is a loopback address"),
    ],
)
def test_a_mistake_in_a_map_gets_file_line_and_cause(paths: Paths, text: str, said: str) -> None:
    paths.map_file.write_text(text)
    with pytest.raises(MosixError) as refused:
        find_own(read_map(paths.map_file), None)
    assert refused.value.message.startswith(f"{paths.map_file}, {said}")
