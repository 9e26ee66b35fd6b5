"""The messages by which a child that is forked on a host gets its deputy.  Pure.

None is an effect: a recovery ends the deputies that its point lacks, and forks those that are missing.
"""

from migrated.wire.messages import Delivery, Message


class ForkWanted(Message, tag="ForkWanted"):
    """From the host: the process `parent` waits in a fork.  Home answers with ForkAnswer."""

    is_effect = False
    parent: int
    has_terminal: bool = False


class GroupWanted(Message, tag="GroupWanted"):
    """From the host: `caller` waits in setpgid(2) with these `arguments`, or without any in setsid(2).

    Home answers with ForkAnswer.
    """

    is_effect = False
    caller: int
    arguments: tuple[int, int] | None = None


class ForkAnswer(Message, tag="ForkAnswer"):
    """From home: the PID and start time of the deputy that is new or has changed.  A `pid` of 0 asks for a recall.

    No later signal for that process overtakes it.
    """

    is_effect = False
    delivery = Delivery.UPDATE
    pid: int = 0
    start_ticks: int = 0
