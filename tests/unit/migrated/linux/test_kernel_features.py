"""The kernel's requirements are named one by one, and each optional feature can be switched off."""

import os
import re
from pathlib import Path

import pytest

from migrated.linux import kernel_features
from migrated.linux.kernel_features import SWITCH_DIRECTORY, Feature, problems_of

PROC_FILES = (
    "sys/kernel/ns_last_pid",
    "sys/kernel/seccomp/actions_avail",
    "sys/kernel/yama/ptrace_scope",
    "self/ns/pid",
    "self/ns/net",
    "self/ns/time",
)


@pytest.fixture
def machine(tmp_path: Path) -> Path:
    """The files of a machine that lacks nothing."""
    for name in (f"proc/{name}" for name in PROC_FILES):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("2\n")
    (tmp_path / "dev/net").mkdir(parents=True)
    for name in ("fuse", "net/tun"):
        (tmp_path / "dev" / name).symlink_to(os.devnull)
    return tmp_path


def problems(machine: Path, release: str = "6.1.0-41-amd64") -> list[str]:
    return problems_of(release, machine / "proc", machine / "dev")


@pytest.mark.parametrize("release", ["6.1.0-41-amd64", "6.12.48+deb13-amd64", "7.0-rc1", "10.0.1"])
def test_a_supported_kernel_has_no_problems(machine: Path, release: str) -> None:
    assert problems(machine, release) == []


@pytest.mark.parametrize("release", ["6.0.19", "5.15.0-91-generic", "4.19.0"])
def test_an_old_kernel_is_named_with_the_oldest_supported(machine: Path, release: str) -> None:
    assert problems(machine, release) == [f"Linux {release} is too old for migration; boot Linux 6.1 or later"]


@pytest.mark.parametrize(
    ("missing", "advice"),
    [
        ("proc/sys/kernel/ns_last_pid", "CONFIG_CHECKPOINT_RESTORE"),
        ("proc/sys/kernel/seccomp/actions_avail", "CONFIG_SECCOMP_FILTER"),
        ("proc/self/ns/time", "CONFIG_TIME_NS"),
        ("dev/fuse", "modprobe fuse"),
        ("dev/net/tun", "modprobe tun"),
    ],
)
def test_each_missing_requirement_is_one_line(machine: Path, missing: str, advice: str) -> None:
    (machine / missing).unlink()
    (line,) = problems(machine)
    assert advice in line


def test_no_program_is_required(machine: Path) -> None:
    assert problems_of("6.1.0", machine / "proc", machine / "dev", str(machine / "empty")) == []


def test_only_the_strictest_yama_scope_is_a_problem(machine: Path) -> None:
    scope = machine / "proc/sys/kernel/yama/ptrace_scope"
    scope.write_text("3\n")
    (line,) = problems(machine)
    assert "kernel.yama.ptrace_scope is 3" in line
    scope.unlink()
    assert problems(machine) == []


@pytest.mark.parametrize(
    ("feature", "since"),
    [
        (Feature.EXTENSIBLE_RSEQ, (6, 3)),
        (Feature.EVENTFD_SEMAPHORE_INFO, (6, 5)),
        (Feature.PAGEMAP_SCAN, (6, 7)),
        (Feature.DROPPABLE_MAPPINGS, (6, 11)),
        (Feature.GUARD_REGION_SCAN, (6, 15)),
        (Feature.TIMER_RESTORE_IDS, (6, 15)),
        (Feature.SOCKET_PASSRIGHTS, (6, 16)),
    ],
)
def test_a_feature_is_found_until_it_is_switched_off(
    feature: Feature, since: tuple[int, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", str(tmp_path))
    running = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    assert kernel_features.has(feature) or running < since
    (tmp_path / SWITCH_DIRECTORY).mkdir()
    (tmp_path / SWITCH_DIRECTORY / feature.value).touch()
    assert not kernel_features.has(feature)
