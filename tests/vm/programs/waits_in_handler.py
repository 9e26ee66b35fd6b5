"""Fills ymm8 and enters a signal handler, which waits for SIGUSR1.  Then it prints the register."""

import ctypes
import mmap
import os
import signal

CODE = bytes.fromhex(
    "c4413d76c0"  # vpcmpeqd ymm8, ymm8, ymm8
    "b83e0000000f05"  # kill(rdi, rsi)
    "c57e7f02"  # vmovdqu [rdx], ymm8
    "c3"
)

libc = ctypes.CDLL(None)
libc.signal(signal.SIGUSR2, libc.pause)
signal.signal(signal.SIGUSR1, lambda *_: None)
page = mmap.mmap(-1, len(CODE), mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
page.write(CODE)
run = ctypes.CFUNCTYPE(None)(ctypes.addressof(ctypes.c_char.from_buffer(page)))
register = ctypes.create_string_buffer(32)
print("ready", flush=True)
run(os.getpid(), signal.SIGUSR2, register)
print("ymm8", register.raw.hex(), flush=True)
