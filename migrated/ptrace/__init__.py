"""Stopping a process, reading and setting its state, and injecting system calls."""
