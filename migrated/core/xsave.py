"""Converts floating-point and vector registers saved on one processor to the form ptrace takes on another.  Pure.

ptrace accepts only a buffer of exactly this processor's size that names no component unknown to it.  Both buffers are
in the standard (uncompacted) XSAVE format, in which each processor has its own offsets.  A processor without XSAVE
has only the legacy FXSAVE area.
Source: Intel SDM volume 1, chapter 13; arch/x86/include/asm/user.h;
check_xstate_in_sigframe in arch/x86/kernel/fpu/signal.c.
"""

import struct
from typing import Final

FXSAVE_BYTES: Final = 512
_ENABLED_AT: Final = 464
"""The offset at which ptrace stores XCR0, the mask of enabled components."""
_IN_USE_AT: Final = 512
"""The offset of XSTATE_BV, the mask of components that are not in their initial state."""
_COMPONENTS_AT: Final = 576
DATA_COMPONENTS: Final = frozenset({2, 5, 6, 7, 19})
"""The registers of AVX, AVX-512 and APX.  MPX is obsolete, and a process that uses AMX or protection keys stays."""
XsaveLayout = tuple[tuple[int, int, int], ...]
"""See `Processor.xsave`."""
_X87_AND_SSE: Final = 0b11
_MASK: Final = struct.Struct("=Q")
_FRAME_HEAD: Final = struct.Struct("=IIQI")
"""struct _fpx_sw_bytes of a frame, at _ENABLED_AT: a mark, the size with _FRAME_END, the components, the size."""
_FRAME_MARK, _FRAME_END = 0x4650_5853, b"EXPF"


def converted(state: bytes, local: bytes, theirs: XsaveLayout = (), ours: XsaveLayout = ()) -> bytes:
    """Convert `state` to the layout of `local`, the current buffer of the thread that will receive it.

    Components that this processor lacks are dropped.  Those that the other one lacked keep their values from `local`.
    Without `theirs`, the layout of `state`, the shared components are taken to be at the same offsets.
    """
    if len(local) == FXSAVE_BYTES:
        return state[:FXSAVE_BYTES]
    enabled_there, in_use_there = _masks(state)
    enabled_here, in_use_here = _masks(local)
    same = state[: _COMPONENTS_AT if theirs else len(local)]
    buffer = bytearray(same + local[len(same) :])
    contents = dict(_components(state, theirs))
    for number, offset, size in ours:
        if len(contents.get(number, b"")) == size and offset + size <= len(buffer):
            buffer[offset : offset + size] = contents[number]
    _MASK.pack_into(buffer, _ENABLED_AT, enabled_here)
    _MASK.pack_into(buffer, _IN_USE_AT, in_use_there & enabled_here | in_use_here & ~enabled_there)
    return bytes(buffer)


def would_lose_data(state: bytes, theirs: XsaveLayout, ours: XsaveLayout) -> bool:
    """Whether `state`, whose layout is `theirs`, has data in registers that a processor with `ours` lacks."""
    lacked = DATA_COMPONENTS - {number for number, _, _ in ours}
    in_use = _masks(state)[1]
    return any(number in lacked and in_use >> number & 1 and any(data) for number, data in _components(state, theirs))


def frame_bytes(head: bytes) -> int:
    """The size of the registers in a signal frame that begin with these FXSAVE_BYTES; 0 if they are not such."""
    mark, size_bytes, _, _ = _FRAME_HEAD.unpack_from(head, _ENABLED_AT)
    return size_bytes if mark == _FRAME_MARK and _COMPONENTS_AT < size_bytes < 1 << 16 else 0


def is_whole_frame(start: bytes) -> bool:
    """Whether these bytes begin with the registers of a signal frame, whose marks have not been overwritten."""
    if len(start) < FXSAVE_BYTES or _FRAME_HEAD.unpack_from(start, _ENABLED_AT)[0] != _FRAME_MARK:
        return False
    size_bytes = frame_bytes(start)  # 0 on a processor without XSAVE
    return not size_bytes or start[size_bytes - len(_FRAME_END) : size_bytes] == _FRAME_END


def converted_frame(frame: bytes, theirs: XsaveLayout, ours: XsaveLayout) -> bytes | None:
    """The registers of a signal frame for a kernel with the layout `ours`, in as many bytes; None if they do not fit.

    That kernel would restore only the SSE part of a frame that is larger than its own.
    """
    if not frame.endswith(_FRAME_END):  # it has been overwritten
        return frame
    in_use, contents = _MASK.unpack_from(frame, _IN_USE_AT)[0], dict(_components(frame, theirs))
    kept = [
        one for one in ours if one[0] in DATA_COMPONENTS and in_use >> one[0] & 1 and any(contents.get(one[0], b""))
    ]
    size_bytes = max((offset + size for _, offset, size in kept), default=_COMPONENTS_AT)
    if (end := size_bytes + len(_FRAME_END)) > len(frame) or would_lose_data(frame, theirs, ours):
        return None
    buffer, components = bytearray(frame), sum(1 << number for number, _, _ in kept) | _X87_AND_SSE
    for number, offset, size in kept:
        buffer[offset : offset + size] = contents[number]
    buffer[size_bytes:end] = _FRAME_END
    _FRAME_HEAD.pack_into(buffer, _ENABLED_AT, _FRAME_MARK, end, components, size_bytes)
    _MASK.pack_into(buffer, _IN_USE_AT, in_use & components)
    return bytes(buffer)


def _components(state: bytes, layout: XsaveLayout) -> list[tuple[int, bytes]]:
    return [(number, state[offset : offset + size]) for number, offset, size in layout]


def _masks(state: bytes) -> tuple[int, int]:
    """The masks of enabled components and of components in use."""
    if len(state) == FXSAVE_BYTES:
        return _X87_AND_SSE, _X87_AND_SSE
    return _MASK.unpack_from(state, _ENABLED_AT)[0], _MASK.unpack_from(state, _IN_USE_AT)[0]
