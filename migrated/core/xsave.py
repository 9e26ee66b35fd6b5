"""Converts floating-point and vector registers saved on one processor to the form ptrace takes on another.  Pure.

ptrace accepts only a buffer of exactly this processor's size that names no component unknown to it.  Both buffers are
in the standard (uncompacted) XSAVE format, and the components that they share are at the same offsets.  A processor
without XSAVE has only the legacy FXSAVE area.
Source: Intel SDM volume 1, chapter 13; arch/x86/include/asm/user.h.
"""

from __future__ import annotations

import struct
from typing import Final

FXSAVE_BYTES: Final = 512
_ENABLED_AT: Final = 464
"""The offset at which ptrace stores XCR0, the mask of enabled components."""
_IN_USE_AT: Final = 512
"""The offset of XSTATE_BV, the mask of components that are not in their initial state."""
_X87_AND_SSE: Final = 0b11
_MASK: Final = struct.Struct("=Q")


def converted(state: bytes, local: bytes) -> bytes:
    """Convert `state` to the layout of `local`, the current buffer of the thread that will receive it.

    Components that this processor lacks are dropped.  Those that the other one lacked keep their values from `local`.
    """
    if len(local) == FXSAVE_BYTES:
        return state[:FXSAVE_BYTES]
    enabled_there, in_use_there = _masks(state)
    enabled_here, in_use_here = _masks(local)
    buffer = bytearray(state[: len(local)] + local[len(state) :])
    _MASK.pack_into(buffer, _ENABLED_AT, enabled_here)
    _MASK.pack_into(buffer, _IN_USE_AT, in_use_there & enabled_here | in_use_here & ~enabled_there)
    return bytes(buffer)


def _masks(state: bytes) -> tuple[int, int]:
    """The masks of enabled components and of components in use."""
    if len(state) == FXSAVE_BYTES:
        return _X87_AND_SSE, _X87_AND_SSE
    return _MASK.unpack_from(state, _ENABLED_AT)[0], _MASK.unpack_from(state, _IN_USE_AT)[0]
