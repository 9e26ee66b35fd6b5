"""The cost of a move, learned from this node's past moves.

The CPU time lost to a move is modelled as `fixed + bytes / bandwidth`, fitted by a regression in which old moves fade.
Two assumed moves form the prior: 0.1 s fixed and 80 MB/s, plus what the link adds. The time for which memory is copied
while the process still runs is no loss; it is kept apart, because it delays the gain. The model is immutable; an update
returns a new one.

A cost above the prior fades with time, because it may prevent the very moves that would correct it.

A move counts as the CPU time of its home shim, or as the CPU time that the process lost while it stood still, if that
is more.
"""

import math

import msgspec

from balancer.links import LAN, LinkSpeed

KEEP = 0.95  # weight of a past move after each new one: about the last 20 count
PRIOR_FIXED_S = 0.1
PRIOR_BYTES_PER_S = 80e6
MOVING_S = 0.1
"""CPU time that a move itself takes, on either node, where it was not measured."""
HALF_LIFE_S = 60.0
"""Of the part of a learned cost that exceeds the prior."""
_ROUND_TRIPS = 100
"""Of a move, with the lookups of the files that the process maps."""
_PRIOR_SIZES = (0.0, 64e6)
_PRIOR_KEEP = 0.3  # weight of an assumed move after each real one
_LEAST_PRIOR = 0.01  # weight of an assumed move once there are enough real ones
_FIXED_SHARE = 0.8  # of the cheapest recent move, at least, is taken to be fixed
_MIN_COST_S = 1e-3
_MAX_FROZEN_S = 3600.0
_MAX_BYTES = 1e15


class MoveCost(msgspec.Struct, frozen=True, gc=False):
    """The cost model of a move, `fixed_s + size * s_per_byte`, with the running sums of its regression."""

    fixed_s: float = PRIOR_FIXED_S
    s_per_byte: float = 1 / PRIOR_BYTES_PER_S
    weight: float = 0.0
    sum_x: float = 0.0
    sum_y: float = 0.0
    sum_xx: float = 0.0
    sum_xy: float = 0.0
    moves: int = 0
    sum_transfer_s: float = 0.0
    least_s: float = PRIOR_FIXED_S  # the cheapest recent move, and at most the prior

    def seconds(self, size_bytes: float) -> float:
        """Expected cost of moving a process of this size, in seconds; at least 1 ms."""
        return max(_MIN_COST_S, self.fixed_s + size_bytes * self.s_per_byte)

    @property
    def mean_s(self) -> float:
        """The mean cost of the recent moves; `fixed_s` before the first."""
        return self.sum_y / self.weight if self.weight > 0 else self.fixed_s

    def transfer_s(self, size_bytes: float) -> float:
        """For how long a process of this size is expected to go on running here after its move has begun."""
        return size_bytes * self.sum_transfer_s / self.sum_x if self.sum_x > 0 else 0.0


def lost_s(frozen_s: float, share: float, cpu_s: float | None = None) -> float:
    """The CPU time lost to a move.

    That is the `share` of a CPU the process would have had while frozen, or the CPU time of the move itself, `cpu_s`,
    if that is more.
    """
    return max(min(frozen_s, MOVING_S) if cpu_s is None else cpu_s, frozen_s * min(1.0, share))


def prior_of(link: LinkSpeed) -> MoveCost:
    """What a move over this link is assumed to cost."""
    return MoveCost(PRIOR_FIXED_S + _ROUND_TRIPS * link.added_call_s, 1 / PRIOR_BYTES_PER_S + link.added_s_per_byte)


def faded(model: MoveCost, elapsed_s: float, link: LinkSpeed = LAN) -> MoveCost:
    """Return the model as it is so much later: as if its moves had been closer to the prior, if they cost more."""
    prior, keep = prior_of(link), math.exp2(-elapsed_s / HALF_LIFE_S)

    def towards(assumed: float, learned: float) -> float:
        return assumed + keep * (learned - assumed)

    if model.sum_transfer_s > (assumed_s := prior.s_per_byte * model.sum_x):
        model = msgspec.structs.replace(model, sum_transfer_s=towards(assumed_s, model.sum_transfer_s))
    if model.sum_y <= (sum_y := prior.fixed_s * model.weight + prior.s_per_byte * model.sum_x):
        return model
    return msgspec.structs.replace(
        model,
        fixed_s=towards(prior.fixed_s, model.fixed_s),
        s_per_byte=towards(prior.s_per_byte, model.s_per_byte),
        sum_y=towards(sum_y, model.sum_y),
        sum_xy=towards(prior.fixed_s * model.sum_x + prior.s_per_byte * model.sum_xx, model.sum_xy),
    )


def learn(
    model: MoveCost,
    size_bytes: float,
    frozen_s: float,
    transfer_s: float = 0.0,
    share: float = 1.0,
    link: LinkSpeed = LAN,
) -> MoveCost:
    """Return the model updated with a move of `size_bytes` that cost `frozen_s` CPU seconds.

    The prior is a freeze time, and counts by the `share` of a CPU that the process had. Implausible values
    (negative, NaN, an hour or more) leave the model unchanged.
    """
    if not (0 <= frozen_s < _MAX_FROZEN_S and 0 <= transfer_s < _MAX_FROZEN_S and 0 <= size_bytes < _MAX_BYTES):
        return model
    weight = model.weight * KEEP + 1
    sum_x = model.sum_x * KEEP + size_bytes
    sum_y = model.sum_y * KEEP + frozen_s
    sum_xx = model.sum_xx * KEEP + size_bytes * size_bytes
    sum_xy = model.sum_xy * KEEP + size_bytes * frozen_s
    n, sx, sy, sxx, sxy = weight, sum_x, sum_y, sum_xx, sum_xy
    prior = max(_LEAST_PRIOR, _PRIOR_KEEP**model.moves)
    for x in _PRIOR_SIZES:
        y = lost_s(prior_of(link).seconds(x), share)
        n, sx, sy = n + prior, sx + prior * x, sy + prior * y
        sxx, sxy = sxx + prior * x * x, sxy + prior * x * y
    slope = max(0.0, (n * sxy - sx * sy) / (n * sxx - sx * sx))
    fixed = (sy - slope * sx) / n
    # Moves of similar sizes say little about smaller ones, and the line may then promise a move for nothing.
    least_s = min(frozen_s, model.least_s / KEEP, PRIOR_FIXED_S)
    if fixed < _FIXED_SHARE * least_s:
        fixed = _FIXED_SHARE * least_s
        slope = max(0.0, (sxy - fixed * sx) / sxx)
    sum_transfer_s = model.sum_transfer_s * KEEP + transfer_s
    return MoveCost(fixed, slope, weight, sum_x, sum_y, sum_xx, sum_xy, model.moves + 1, sum_transfer_s, least_s)
