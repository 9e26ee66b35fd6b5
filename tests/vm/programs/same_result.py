"""Computes one result over and over with a library that chooses its instructions by the processor.

usage: same_result.py openssl|numpy [late].  With `late` it loads the library only after SIGUSR1.
"""

import signal
import sys
import time
import zlib


def with_openssl():
    import ctypes

    crypto = ctypes.CDLL("libcrypto.so.3")
    crypto.BN_new.restype = crypto.BN_CTX_new.restype = crypto.BN_bin2bn.restype = ctypes.c_void_p
    numbers = [ctypes.c_void_p(crypto.BN_bin2bn(bytes([byte, 1] * 128), 256, None)) for byte in (0x53, 0x65, 0xF7)]
    result, context = ctypes.c_void_p(crypto.BN_new()), ctypes.c_void_p(crypto.BN_CTX_new())
    while True:
        crypto.BN_mod_exp(result, *numbers, context)  # with ADX if there is that
        crypto.BN_bn2binpad(result, buffer := ctypes.create_string_buffer(256), 256)
        yield buffer.raw


def with_numpy():
    import numpy

    matrix = numpy.arange(96 * 96, dtype=float).reshape(96, 96) % 17
    while True:
        yield (matrix @ matrix).tobytes() + numpy.sort(numpy.sqrt(matrix), axis=None).tobytes()


if "late" in sys.argv:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    print("waiting", flush=True)
    signal.sigwait({signal.SIGUSR1})
for data in with_openssl() if sys.argv[1] == "openssl" else with_numpy():
    print(f"{zlib.crc32(data):08x}", flush=True)
    time.sleep(0.5)
