"""A TLS socket whose failure does not break the other connections of its thread.

OpenSSL has one queue of errors for each thread.  Python leaves the error of a failed system call in it (CPython issue
148594), and then raises that error for every connection of the thread that would only have to wait.
"""

import contextlib
import functools
import ssl
from collections.abc import Callable


def _emptying_the_queue[**Arguments, Result](call: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    @functools.wraps(call)
    def method(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> Result:
        try:
            return call(*arguments, **keywords)
        except ssl.SSLError:
            raise
        except OSError:
            with contextlib.suppress(ssl.SSLError):  # the ssl module empties the queue only before such an error
                ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("no-such-cipher")
            raise

    return method


class TlsSocket(ssl.SSLSocket):
    """For `SSLContext.sslsocket_class`.  The other methods that send or receive call these."""

    do_handshake = _emptying_the_queue(ssl.SSLSocket.do_handshake)
    read = _emptying_the_queue(ssl.SSLSocket.read)
    send = _emptying_the_queue(ssl.SSLSocket.send)
