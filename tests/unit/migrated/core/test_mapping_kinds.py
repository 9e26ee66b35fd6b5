"""The list of movable mappings is closed.  These are the kinds that a test cannot create on every machine."""

import pytest

from migrated.core.mapping_kinds import flag_reason, name_reason


@pytest.mark.parametrize(
    ("flags", "key", "reason"),
    [
        ("rd wr mr mw me ac sd", 0, ""),
        ("rd wr mr mw me nr wf dd dp", 0, ""),
        ("ex mr mw me", 1, ""),
        ("rd wr mr mw me ac", 1, "it uses memory protection keys"),
        ("mr mw me", 2, "it uses memory protection keys"),
        ("rd mr mw me sl", 0, "it has sealed memory (mseal)"),
        ("rd wr mr mw me ac ss", 0, "it has a shadow stack"),
        ("rd wr sh mr mw me ms de ht", 0, "it has reserved huge pages (hugetlb) mapped"),
        ("rd wr sh mr mw me ms pf io de dd", 0, "mmap_dev"),
        ("rd wr mr mw me zz", 0, "it has a mapping with an unknown flag, zz"),
        ("rd wr mr mw me ??", 0, "it has a mapping with an unknown flag, ??"),
    ],
)
def test_flags(flags, key, reason):
    assert flag_reason(flags.split(), key) == reason


def test_a_job_with_a_shadow_stack_is_told_how_to_start_without_one():
    assert "GLIBC_TUNABLES=glibc.cpu.x86_shstk=off" in flag_reason(["rd", "ss"], 0).advice


@pytest.mark.parametrize("name", ["[later]", "[anon_shmem:x]", "anon_inode:[perf_event]", "socket:[7]", "/dmabuf:x"])
def test_an_unknown_name_is_refused(name):
    assert name_reason(name, is_mounted=False) == f"it has a mapping of an unknown kind, {name}"


def test_objects_of_the_kernel_are_told_from_deleted_files():
    assert name_reason("/secretmem (deleted)", is_mounted=False) == "it has secret memory (memfd_secret)"
    assert name_reason("/later (deleted)", is_mounted=False) == "it has a mapping of an unknown kind, /later"
    assert name_reason("/later (deleted)", is_mounted=True) == ""
    assert name_reason("/memfd:x (deleted)", is_mounted=False) == ""
