"""A node's status bits, with openMosix's values, as shown by `nodes/N/status` and `mosctl status`."""

from omdiscd.core.admin import AdminSettings

CONFIGURED = 1
UP = 2
STAY = 4
LSTAY = 8
BLOCK = 16
QUIET = 32
NOMFS = 64
STOPPED = 128
"""Not in the original: openMosix is stopped on the node, and its daemon waits for `mosctl start`."""

NOT_CONFIGURED_ANSWER = -6
"""Read from `nodes/N/*` for a node that is not in the map (-ENXIO in the original)."""
SILENT_ANSWER = -101
"""Read from `nodes/N/*` for a configured node that gives no answer (-ENETUNREACH in the original)."""

_FLAGS = (("stay", STAY), ("lstay", LSTAY), ("block", BLOCK), ("quiet", QUIET), ("nomfs", NOMFS), ("stopped", STOPPED))


def own_status(settings: AdminSettings) -> int:
    """Status bits of a running node with these settings. A draining node blocks arrivals as well."""
    bits = CONFIGURED | UP
    for name, bit in _FLAGS:
        if getattr(settings, name):
            bits |= bit
    if settings.drain:
        bits |= BLOCK
    return bits
