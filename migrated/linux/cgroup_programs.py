"""Reads the BPF programs that act on the sockets of a cgroup.  Source: include/uapi/linux/bpf.h."""

import ctypes
import errno
import os
import struct
from typing import Final

from migrated.linux.libc import libc

PACKET_HOOKS: Final = 0, 1
"""BPF_CGROUP_INET_INGRESS and BPF_CGROUP_INET_EGRESS."""
_HOOKS: Final = *PACKET_HOOKS, 2, 3, *range(8, 16), *range(18, 23), *range(29, 33), 34, 43, *range(49, 54)
"""The attach types of a cgroup, except BPF_CGROUP_DEVICE: a job opens devices only at home, where that program runs."""
_SYS_BPF: Final = 321
_PROG_GET_FD_BY_ID, _OBJ_GET_INFO_BY_FD, _PROG_QUERY = 13, 15, 16
_QUERY_EFFECTIVE: Final = 1
_QUERY, _INFO_REQUEST, _INFO = struct.Struct("=3I4xQI"), struct.Struct("=2IQ"), struct.Struct("=20xI8xQ")
_ATTRIBUTES_BYTES, _PROGRAMS_MAX, _CODE_BYTES_MAX = 128, 1024, 4096


def effective_programs(group: str) -> set[tuple[int, int]]:
    """The attach type and id of each program of a version 2 group, inherited ones included.  Raises OSError.

    Empty if the kernel has no such programs, or if the caller is in a container that may not use bpf(2).
    """
    found, ids = set[tuple[int, int]](), (ctypes.c_uint32 * _PROGRAMS_MAX)()
    fd = os.open(group, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for hook in _HOOKS:
            query = _attributes(_QUERY.pack(fd, hook, _QUERY_EFFECTIVE, ctypes.addressof(ids), len(ids)))
            if _bpf(_PROG_QUERY, query) == 0:
                found.update((hook, one) for one in ids[: _QUERY.unpack_from(query)[-1]])
            elif (code := ctypes.get_errno()) not in (errno.EINVAL, errno.ENOSYS, errno.EPERM):
                raise OSError(code, os.strerror(code), group)
    finally:
        os.close(fd)
    return found


def program_code(number: int) -> bytes:
    """The instructions of the program with this id; empty if it is large or gone, or the kernel hides them."""
    if (fd := _bpf(_PROG_GET_FD_BY_ID, _attributes(struct.pack("=I", number)))) < 0:
        return b""
    code = ctypes.create_string_buffer(_CODE_BYTES_MAX)
    info = ctypes.create_string_buffer(_INFO.pack(len(code), ctypes.addressof(code)))
    result = _bpf(_OBJ_GET_INFO_BY_FD, _attributes(_INFO_REQUEST.pack(fd, _INFO.size, ctypes.addressof(info))))
    os.close(fd)
    size_bytes, address = _INFO.unpack_from(info)
    return code.raw[:size_bytes] if result == 0 and address and size_bytes <= len(code) else b""


def _attributes(fields: bytes) -> ctypes.Array[ctypes.c_char]:
    """Newer kernels write results behind the fields that older ones have."""
    return ctypes.create_string_buffer(fields, _ATTRIBUTES_BYTES)


def _bpf(command: int, attributes: ctypes.Array[ctypes.c_char]) -> int:
    return int(libc.syscall(_SYS_BPF, command, attributes, len(attributes)))
