"""The table of known programs."""

import pytest

from omprotocol.known_programs import UNKNOWN, profile_of


@pytest.mark.parametrize(
    "program", ["", "/usr/bin/gcc-ar-12", "/opt/gcc/bin/tool", "/opt/x-/gcc.sh", "/tmp/javac", "/bin/pixz", "cc1\n"]
)
def test_a_similar_name_or_a_directory_gives_no_profile(program: str) -> None:
    assert profile_of(program) == UNKNOWN


def test_a_program_has_the_facts_of_all_its_rows() -> None:
    gcc, clang, lld = map(profile_of, ("/usr/bin/x86_64-linux-gnu-gcc-12", "clang-16", "/usr/bin/ld.lld"))
    assert (gcc.is_driver, gcc.fits_compiler_jail, gcc.reads_process_files) == (True, True, False)
    assert (clang.is_driver, clang.fits_compiler_jail) == (True, False)
    assert lld == UNKNOWN._replace(can_be_learned=False, writes_if_mapping_fails=True)
