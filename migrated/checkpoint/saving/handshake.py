"""What the home shim and the writer tell each other after the last frame."""

from typing import Final

STORED: Final = b"s"
"""From the writer: it needs the tree frozen no longer.  For a stop or an end, the checkpoint is durable by now."""
DONE: Final = b"d"
"""The shim's answer: it has stopped or killed the tree, if that was asked for."""
