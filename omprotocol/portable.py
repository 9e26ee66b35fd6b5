"""The environment of a portable job, whose libraries do not use AVX-512.

AVX-512 has registers of its own, which a processor without it cannot hold.  Source: each library's manual.
"""

from collections.abc import Iterable, Mapping
from typing import Final

PORTABLE_VARIABLE: Final = "OPENMOSIX_PORTABLE"
"""Set to 1 by `mosrun --portable`."""
_HWCAPS: Final = "glibc.cpu.hwcaps="
_HIDDEN: Final = "-AVX512F,-AVX512VL,-AVX512BW,-AVX512DQ,-AVX512CD"
_GO: Final = "cpu.avx512f=off,cpu.avx512bw=off,cpu.avx512vl=off"
_UNLESS_SET: Final = {
    "NPY_DISABLE_CPU_FEATURES": "AVX512F AVX512CD AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR X86_V4",
    "OPENBLAS_CORETYPE": "Haswell",
    "OPENSSL_ia32cap": ":~0xC0230000",  # EBX of CPUID leaf 7
    "SIMDUTF_FORCE_IMPLEMENTATION": "haswell",  # Node.js has these two libraries
    "SIMDJSON_FORCE_IMPLEMENTATION": "haswell",
}


def portable_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """The variables to set in `environment`, on a processor with AVX2.  The user's own choices are kept."""
    return {name: value for name, value in _UNLESS_SET.items() if name not in environment} | {
        PORTABLE_VARIABLE: "1",
        "GLIBC_TUNABLES": tunables_without_avx512(environment.get("GLIBC_TUNABLES", "")),
        "GODEBUG": ",".join(filter(None, (_GO, environment.get("GODEBUG")))),
    }


def tunables_without_avx512(tunables: str) -> str:
    """Extend a value of GLIBC_TUNABLES.  glibc reads only the last of several entries for one tunable."""
    entries = [entry for entry in tunables.split(":") if entry]
    own = [entry.removeprefix(_HWCAPS) for entry in entries if entry.startswith(_HWCAPS)][-1:]
    hwcaps = own if own and own[0].endswith(_HIDDEN) else [*own, _HIDDEN]
    return ":".join([*(entry for entry in entries if not entry.startswith(_HWCAPS)), _HWCAPS + ",".join(hwcaps)])


def is_portable(environment: Iterable[bytes]) -> bool:
    """Whether a process with these NAME=VALUE entries is."""
    return f"{PORTABLE_VARIABLE}=1".encode() in environment


def is_portable_process(pid: int) -> bool:
    """False also if its environment cannot be read."""
    try:
        with open(f"/proc/{pid}/environ", "rb") as file:
            return is_portable(file.read().split(b"\0"))
    except OSError:
        return False
