"""The balancing decision: a pure function from a view and a seed to a choice.

Every automatic migration is decided here, on a real node, in the simulator and in `explain`. The same view, policy and
seed give the same choice.
"""

import msgspec

from balancer.drain import drain
from balancer.draw import Draw
from balancer.facts import Choice, Stay, View
from balancer.policies import policy_named
from balancer.reasons import NotMoved
from balancer.trace import Trace
from balancer.usher import usher


class Decision(msgspec.Struct, frozen=True):
    """A choice with all the inputs needed to replay it."""

    view: View
    seed: int
    at: float
    choice: Choice


def choose(view: View, seed: int, trace: Trace | None = None) -> Choice:
    """Choose whether to move a process, suspend one or do nothing.

    Never blocks; raises ValueError for an unknown policy.
    """
    policy = policy_named(view.policy)
    own = view.own
    if own.moving_out:
        return Stay(NotMoved.OTHERS_MOVING())
    draw = Draw(seed)
    if own.draining:
        return drain(view, draw, trace)
    if own.stay:
        return Stay(NotMoved.STAY())
    if policy.ushers:
        ushered = usher(view, trace)
        if ushered is not None:
            return ushered
    if not view.processes:
        return Stay(NotMoved.NONE_BUSY())
    return policy.choose_move(view, draw, trace)


def decide(view: View, now: float, seed: int) -> Decision:
    """Run `choose` and return the choice with its inputs, for the `DecisionRing`."""
    return Decision(view, seed, now, choose(view, seed))
