"""The PID by which a command asks to be brought home; see `omprotocol.at_home`."""

MARKER_PID = 0x7F4D4F53
"""Passed to getsid(2).  It is above the kernel's PID_MAX_LIMIT."""
