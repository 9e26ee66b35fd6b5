"""Finds the places at which a resource kind may redirect a process's C library, and moves instructions from there.

Functions are found by their symbols, and system calls by decoding instructions.  The bytes of an instruction are
compared only where glibc has them from its assembly source.  Code that is not understood is left alone.
"""
