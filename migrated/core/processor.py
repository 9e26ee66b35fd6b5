"""The instruction sets that a processor offers to user programs, and how two processors differ in them.  Pure.

A program may choose its instructions by CPUID at any time, and libc sizes its register save area once, at start.
Neither is visible from outside; docs/dev/processors.md says what follows from that.
Source: Intel SDM volume 2A (CPUID) and volume 1, chapter 13 (XSAVE); AMD APM volume 3, appendix E.
"""

import re
from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple

import msgspec

Cpuid = Callable[[int, int], tuple[int, int, int, int]]
"""(leaf, subleaf) -> EAX, EBX, ECX, EDX."""
_EAX, _EBX, _ECX, _EDX = range(4)
_EXTENDED: Final = 0x8000_0000
_XSAVE_LEAF: Final = 0xD


class CpuFeature(NamedTuple):
    """An instruction set and the CPUID bit that reports it.  Names are those of /proc/cpuinfo where it has one."""

    name: str
    leaf: int
    subleaf: int
    register: int
    bit: int


def _bits(leaf: int, subleaf: int, register: int, **bits: int) -> list[CpuFeature]:
    return [CpuFeature(name, leaf, subleaf, register, bit) for name, bit in bits.items()]


# A feature's position is its bit in `Processor.bitmap`, which nodes exchange: only append.
# Hints that execute as NOPs elsewhere (HLE, PREFETCHW) and features of the kernel alone are left out.
FEATURES: Final = (
    *_bits(1, 0, _ECX, pni=0, pclmulqdq=1, ssse3=9, fma=12, cx16=13, sse4_1=19, sse4_2=20, movbe=22, popcnt=23),
    *_bits(1, 0, _ECX, aes=25, xsave=27, avx=28, f16c=29, rdrand=30),
    *_bits(7, 0, _EBX, fsgsbase=0, bmi1=3, avx2=5, bmi2=8, rtm=11, mpx=14, avx512f=16, avx512dq=17, rdseed=18, adx=19),
    *_bits(7, 0, _EBX, avx512ifma=21, clflushopt=23, clwb=24, avx512pf=26, avx512er=27, avx512cd=28, sha_ni=29),
    *_bits(7, 0, _EBX, avx512bw=30, avx512vl=31),
    *_bits(7, 0, _ECX, avx512vbmi=1, ospke=4, waitpkg=5, avx512_vbmi2=6, gfni=8, vaes=9, vpclmulqdq=10, avx512_vnni=11),
    *_bits(7, 0, _ECX, avx512_bitalg=12, avx512_vpopcntdq=14, rdpid=22, movdiri=27, movdir64b=28, enqcmd=29),
    *_bits(7, 0, _EDX, avx512_4vnniw=2, avx512_4fmaps=3, avx512_vp2intersect=8, serialize=14, tsxldtrk=16),
    *_bits(7, 0, _EDX, amx_bf16=22, avx512_fp16=23, amx_tile=24, amx_int8=25),
    *_bits(7, 1, _EAX, sha512=0, sm3=1, sm4=2, avx_vnni=4, avx512_bf16=5, cmpccxadd=7, amx_fp16=21, avx_ifma=23),
    *_bits(7, 1, _EDX, avx_vnni_int8=4, avx_ne_convert=5, amx_complex=8, avx_vnni_int16=10, avx10=19, apx=21),
    *_bits(_XSAVE_LEAF, 1, _EAX, xsaveopt=0, xsavec=1, xgetbv1=2),
    *_bits(_EXTENDED + 1, 0, _ECX, lahf_lm=0, abm=5, sse4a=6, misalignsse=7, xop=11, fma4=16, tbm=21, mwaitx=29),
    *_bits(_EXTENDED + 1, 0, _EDX, rdtscp=27),
    *_bits(_EXTENDED + 8, 0, _EBX, clzero=0, rdpru=4),
)
WAIVABLE: Final = frozenset(feature.name for feature in FEATURES) - {"xsave"}
"""Features that may be waived.  Not XSAVE: CRIU cannot restore registers saved by it on a processor without it."""
AVX512: Final = "avx512f"
_LEVEL_3: Final = frozenset(
    {"pni", "ssse3", "sse4_1", "sse4_2", "popcnt", "cx16", "lahf_lm"}  # x86-64-v2
    | {"avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"}
)
_NATIVE: Final = re.compile(rb"(-m(arch|tune|cpu)|target-cpu)=native|^-xHost$", re.IGNORECASE)
_FEATURE_OF_COMPONENT: Final = {
    2: "avx",
    3: "mpx",
    4: "mpx",
    5: "avx512f",
    6: "avx512f",
    7: "avx512f",
    9: "ospke",
    17: "amx_tile",
    18: "amx_tile",
    19: "apx",
}


class Processor(msgspec.Struct, frozen=True):
    """The features of a processor.

    `bitmap`: one bit for each of FEATURES, in hexadecimal.  `xsave`: number, offset and size of each XSAVE component
    beyond the legacy area that the kernel has enabled.
    """

    bitmap: str
    xsave: tuple[tuple[int, int, int], ...] = ()

    def __post_init__(self) -> None:
        int(self.bitmap, 16)

    @classmethod
    def with_features(cls, names: Collection[str], xsave: tuple[tuple[int, int, int], ...] = ()) -> Processor:
        """Build a Processor from the names of its FEATURES."""
        return cls(f"{sum(1 << at for at, feature in enumerate(FEATURES) if feature.name in names):x}", xsave)

    @property
    def features(self) -> list[str]:
        """The names of the processor's instruction sets."""
        bits = int(self.bitmap, 16)
        return [feature.name for at, feature in enumerate(FEATURES) if bits >> at & 1]

    @property
    def is_level_3(self) -> bool:
        """Whether it has x86-64-v3.  Older processors run some newer instructions as other ones, without a fault."""
        return _LEVEL_3.issubset(self.features)

    @property
    def has_avx512(self) -> bool:
        """Whether it has AVX-512, and so more registers."""
        return AVX512 in self.features


def identify(cpuid: Cpuid, enabled_components: Callable[[], int]) -> Processor:
    """Identify a processor through `cpuid`.  `enabled_components` reads XCR0, and is called only if that exists."""
    last = {0: cpuid(0, 0)[_EAX], _EXTENDED: cpuid(_EXTENDED, 0)[_EAX]}
    names = {
        feature.name
        for feature in FEATURES
        if feature.leaf <= last[feature.leaf & _EXTENDED]
        and cpuid(feature.leaf, feature.subleaf)[feature.register] >> feature.bit & 1
    }
    enabled = enabled_components() if "xsave" in names else 0
    places = {number: cpuid(_XSAVE_LEAF, number) for number in range(2, 63) if enabled >> number & 1}
    return Processor.with_features(names, tuple((number, at[_EBX], at[_EAX]) for number, at in places.items()))


def lacking(processor: Processor, other: Processor, waived: Collection[str] = ()) -> list[str]:
    """The features of `other` that `processor` lacks, or whose registers its kernel has not enabled."""
    has, components = set(processor.features), {number for number, _, _ in processor.xsave}
    names = [name for name in other.features if name not in has]
    for number, _, _ in other.xsave:
        if number not in components:
            names.append(_component_name(number))
    return [name for name in dict.fromkeys(names) if name not in waived]


def misplaced(processor: Processor, other: Processor) -> list[str]:
    """The features whose registers both processors have, but at different offsets or sizes in the XSAVE area."""
    places = {number: place for number, *place in processor.xsave}
    numbers = [number for number, *place in other.xsave if places.get(number, place) != place]
    return list(dict.fromkeys(map(_component_name, numbers)))


def native_argument(arguments: Collection[bytes]) -> str:
    """An argument that asks a compiler to detect the processor, or else an @FILE, which may hold one; "" if none."""
    found: Iterable[bytes] = (*filter(_NATIVE.search, arguments), *(one for one in arguments if one.startswith(b"@")))
    return next((one[:64].decode(errors="replace") for one in found), "")


def _component_name(number: int) -> str:
    return _FEATURE_OF_COMPONENT.get(number, f"XSAVE component {number}")
