"""A small deterministic pseudo-random generator.

Each decision has its own 64-bit seed, which is recorded so that the decision can be replayed and explained. Not
suitable for cryptography.
"""

from collections.abc import Sequence

_MASK = (1 << 64) - 1
# Constants of SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", OOPSLA 2014).
_GAMMA = 0x9E3779B97F4A7C15
_MIX_1 = 0xBF58476D1CE4E5B9
_MIX_2 = 0x94D049BB133111EB


class Draw:
    """Pseudo-random numbers from a seed. Not cryptographic, not thread-safe."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        self._state = seed & _MASK

    def getrandbits(self, k: int, /) -> int:
        """k random bits, 1 <= k <= 64."""
        self._state = z = (self._state + _GAMMA) & _MASK
        z = ((z ^ (z >> 30)) * _MIX_1) & _MASK
        z = ((z ^ (z >> 27)) * _MIX_2) & _MASK
        return (z ^ (z >> 31)) >> (64 - k)

    def random(self) -> float:
        """Uniform in [0, 1)."""
        return self.getrandbits(53) / (1 << 53)

    def below(self, n: int) -> int:
        """Uniform in 0..n-1; n >= 1. The bias is under n / 2**53."""
        return int(self.random() * n)

    def sample[T](self, items: Sequence[T], count: int) -> list[T]:
        """Up to `count` distinct items in random order."""
        pool = list(items)
        size = len(pool)
        count = min(count, size)
        for i in range(count):
            j = i + self.below(size - i)
            pool[i], pool[j] = pool[j], pool[i]
        return pool[:count]
