"""Which map a node starts with, on which interface, and what is said about the maps that it does not use."""

import os
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from omdiscd.configuration import boot_map, settings
from omdiscd.configuration.boot_map import choose_map
from omdiscd.configuration.numbering import load_numbering
from omdiscd.configuration.settings import Options, load_settings
from omprotocol import cluster_key, this_machine
from omprotocol.paths import Paths

ADDRESSES = [("eth1", IPv4Address("10.77.0.3")), ("eth2", IPv4Address("10.88.0.3"))]


@pytest.fixture
def paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Paths:
    monkeypatch.setenv("OPENMOSIX_MAPS", f"{tmp_path}/mosix.map {tmp_path}/hpc.map")
    for module in (this_machine, settings):
        monkeypatch.setattr(module, "own_addresses", lambda: ADDRESSES)
    monkeypatch.setattr(settings, "interface_names", lambda: ("eth0", "eth1", "eth2"))
    return Paths(tmp_path, tmp_path, tmp_path)


def write(path: Path, text: str, at_s: int = 1000) -> Path:
    path.write_text(text)
    os.utime(path, (at_s, at_s))
    return path


def number(paths: Paths) -> int | None:
    return load_numbering(paths.map_file).number_of(int(ADDRESSES[0][1]))


def test_the_boot_map_counts_for_as_long_as_it_is_there(paths: Paths) -> None:
    boot = write(paths.etc_dir / "mosix.map", "11 10.77.0.1 3")
    second = write(paths.etc_dir / "hpc.map", "21 10.77.0.1 3")
    assert f"{second} is not used" in choose_map(paths, wants_discovery=False)[0]
    assert number(paths) == 13
    boot.unlink()
    second.unlink()
    assert number(paths) == 3
    assert choose_map(paths, wants_discovery=False) == []
    assert not paths.map_file.is_symlink()


@pytest.mark.parametrize(("boot_changed_s", "expected", "unused"), [(500, 23, "mosix.map"), (2000, 13, "map.off")])
def test_the_newer_of_two_maps_counts(paths: Paths, boot_changed_s: int, expected: int, unused: str) -> None:
    write(paths.etc_dir / "mosix.map", "11 10.77.0.1 3", boot_changed_s)
    write(paths.map_file, "21 10.77.0.1 3")
    said = choose_map(paths, wants_discovery=False)
    assert number(paths) == expected
    assert "setpe -W -f" in said[-1]
    assert said[-1].endswith(unused)


def test_the_fall_back_says_why_and_what_to_type(paths: Paths) -> None:
    boot = write(paths.etc_dir / "mosix.map", "11 10.77.0.1")
    what, why, cure = choose_map(paths, wants_discovery=False)
    assert what.endswith("falling back to autodiscovery.")
    assert why.startswith(f"{boot}, line 1: ")
    assert cure.endswith(f"setpe -W -f {boot}")
    assert number(paths) == 3


def test_autodisc_sets_every_map_aside_and_says_so(paths: Paths) -> None:
    write(paths.etc_dir / "mosix.map", "11 10.77.0.1 3")
    write(paths.map_file, "21 10.77.0.1 3")
    assert ["AUTODISC=1" in line for line in choose_map(paths, wants_discovery=True)] == [True, True]
    assert number(paths) == 3


def test_a_node_with_guests_keeps_its_number(paths: Paths, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boot_map, "known_guests", lambda _run_dir: ["a guest"])
    write(paths.etc_dir / "mosix.map", "11 10.77.0.1 3")
    assert "has guests" in choose_map(paths, wants_discovery=False)[0]
    assert number(paths) == 3


@pytest.mark.parametrize(
    ("original", "interface", "warnings"),
    [("", "eth1", 0), ("AUTODISCIF=eth2", "eth2", 0), ("MYOMID=23", "eth2", 0), ("MYOMID=1", "eth1", 1)],
)
def test_the_map_chooses_the_interface(
    paths: Paths, monkeypatch: pytest.MonkeyPatch, original: str, interface: str, warnings: int
) -> None:
    monkeypatch.setattr(settings, "default_interface", lambda: "eth0")
    cluster_key.make(paths.cluster_key)
    write(paths.map_file, "1 10.77.0.1 3\n21 10.88.0.1 3")
    write(paths.etc_dir / "openmosix.config", original)
    loaded = load_settings(Options(), paths)
    assert (loaded.interfaces, len(loaded.warnings)) == ((interface,), warnings)


@pytest.mark.parametrize(
    ("entry", "mistake"),
    [("~/bin/solve", "is not expanded"), ("blender, ffmpeg", "counts as one name"), (" sim ", "begins or ends with")],
)
def test_a_listed_program_that_cannot_match_is_reported(paths: Paths, entry: str, mistake: str) -> None:
    cluster_key.make(paths.cluster_key)
    write(paths.config_file, f'[balancing]\nexclude_programs = ["gcc", "/opt/*/solve?", "{entry}"]')
    (warning,) = load_settings(Options(("eth1",)), paths).warnings
    assert warning.startswith(f"{paths.config_file}, line 2: exclude_programs: {entry!r} {mistake}")


def test_a_missing_interface_is_reported_where_it_is_named(paths: Paths) -> None:
    cluster_key.make(paths.cluster_key)
    original = write(paths.etc_dir / "openmosix.config", "AUTODISCIF=eth1,eht2")
    mistake = "there is no interface 'eht2'; did you mean eth2?"
    assert load_settings(Options(), paths).warnings == (f"{original}, line 1: {mistake}",)
    assert load_settings(Options(("eht2",)), paths).warnings == (f"option -i: {mistake}",)
