"""The pieces of advice that ask nothing of the user.  `mostime` looks for better advice than these."""

from typing import Final

NOT_NEEDED: Final = "Nothing needs to be done."
PASSING: Final = "Nothing needs to be done: that does not last."
LEAVE_SINGLY: Final = "Nothing needs to be done: its processes can leave one by one."
NEXT_LEAVES: Final = "Nothing needs to be done: its next command can leave in turn."
CLUSTER_FULL: Final = "Nothing would help, short of more or faster nodes."
NO_REMEDY: Final = frozenset({NOT_NEEDED, PASSING, LEAVE_SINGLY, NEXT_LEAVES, CLUSTER_FULL})
