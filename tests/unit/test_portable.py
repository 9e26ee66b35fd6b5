"""The environment of a portable job keeps what its user has set."""

from omprotocol.portable import is_portable, portable_variables, tunables_without_avx512

HIDDEN = "-AVX512F,-AVX512VL,-AVX512BW,-AVX512DQ,-AVX512CD"


def test_other_tunables_are_kept_and_nothing_is_added_twice():
    extended = tunables_without_avx512("glibc.cpu.hwcaps=-RTM:glibc.malloc.check=3")
    assert extended == f"glibc.malloc.check=3:glibc.cpu.hwcaps=-RTM,{HIDDEN}"
    assert tunables_without_avx512(extended) == extended
    assert tunables_without_avx512("") == f"glibc.cpu.hwcaps={HIDDEN}"


def test_the_users_own_switches_win():
    variables = portable_variables({"OPENBLAS_CORETYPE": "Zen", "GODEBUG": "gctrace=1"})
    assert "OPENBLAS_CORETYPE" not in variables
    assert variables["SIMDUTF_FORCE_IMPLEMENTATION"] == variables["SIMDJSON_FORCE_IMPLEMENTATION"] == "haswell"
    assert variables["GODEBUG"].endswith("=off,gctrace=1")
    assert is_portable(f"{name}={value}".encode() for name, value in variables.items())
