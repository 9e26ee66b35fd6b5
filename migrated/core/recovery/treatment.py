"""What can be done with a message on the link without voiding the recovery point."""

import enum


class Treatment(enum.Enum):
    """How a message is handled while the point stays valid."""

    PASS = enum.auto()
    HOLD = enum.auto()
    """Until the next point; a recovery drops it."""
    LOG = enum.auto()
    """A recovery supplies it again."""
