"""What lets a job move between the processors of the pair `haswell+ivybridge`."""

from tests.vm.pair import Pair

_BEYOND_IVY_BRIDGE = ["fma", "movbe", "bmi1", "avx2", "bmi2", "abm"]
WITHOUT_FEATURES = "env GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX2,-BMI1,-BMI2,-FMA,-MOVBE,-LZCNT"
"""Prefix for a command, so that its C library avoids the waived features."""


def waive_features(pair: Pair) -> None:
    pair.each(lambda machine: machine.configure(migration={"waive_cpu_features": _BEYOND_IVY_BRIDGE}))
