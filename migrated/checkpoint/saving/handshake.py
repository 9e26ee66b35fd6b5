"""What the home shim and the writer tell each other before the first frame, and after the last."""

import struct
from typing import Final

EARLY: Final = struct.Struct("<IIQQ")
"""A record of the pre-copy, which only a job that runs on gets: PID on this node, PID in the job, address and length.

If the second is 0, these pages follow.  Otherwise they are still current in the frozen tree.  Zeros end the records.
"""
STORED: Final = b"s"
"""From the writer: it needs the tree frozen no longer.  For a stop or an end, the checkpoint is durable by now."""
DONE: Final = b"d"
"""The shim's answer: it has stopped or killed the tree, if that was asked for."""
