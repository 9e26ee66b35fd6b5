"""Kernels without IPv6 (ipv6.disable=1): detecting one, and making a host look like one to a guest."""

import errno
import socket
import struct

_LOAD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER_AT, _ARCHITECTURE_AT, _FIRST_ARGUMENT_AT = 0, 4, 16
_X86_64, _SOCKET, _RETURN_ERRNO = 0xC000003E, 41, 0x00050000

WITHOUT_IPV6 = b"".join(
    struct.pack("=HBBI", code, 0, skipped_unless, value)
    for code, value, skipped_unless in (
        (_LOAD, _ARCHITECTURE_AT, 0),
        (_IF_EQUAL, _X86_64, 5),
        (_LOAD, _NUMBER_AT, 0),
        (_IF_EQUAL, _SOCKET, 3),
        (_LOAD, _FIRST_ARGUMENT_AT, 0),
        (_IF_EQUAL, socket.AF_INET6, 1),
        (_RETURN, _RETURN_ERRNO | errno.EAFNOSUPPORT, 0),
    )
)
"""A seccomp filter prefix: socket(AF_INET6) fails with EAFNOSUPPORT, and other calls fall through to the rest.

A guest whose home has no IPv6 then falls back to IPv4 as it would there, and opens no socket that could not come home.
"""


def has_ipv6() -> bool:
    """Whether this kernel has IPv6 sockets.  It has them also where a sysctl has disabled IPv6 on all interfaces."""
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC).close()
    except OSError as error:
        if error.errno != errno.EAFNOSUPPORT:
            raise
        return False
    return True
