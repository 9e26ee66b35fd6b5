"""The arguments and results of the verbs of balancing."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from balancer.ring import MoveOutcome
from omdiscd.balancing.explaining import Explained
from omdiscd.control.verb_form import PID, VerbArgument, VerbForm


class DecisionRow(TypedDict):
    at: Annotated[float, "when it was made, by the clock of `now`"]
    seed: int
    view: Annotated[dict[str, Any], "its input, a `View` of balancer/facts.py"]
    kind: Literal["move", "hold", "stay"]
    choice: Annotated[dict[str, Any], "a `MoveTo`, `Hold` or `Stay` of balancer/facts.py"]
    outcome: MoveOutcome | None


class StartRow(TypedDict):
    at: Annotated[float, "when it happened, by the clock of `now`"]
    pid: int
    node: Annotated[int, "the node that it was meant for; 0 if none was chosen"]
    what: Literal["placed", "stayed", "came home"]
    program: str
    why: str


class DecisionsResult(TypedDict):
    now: Annotated[float, "the node's monotonic clock, in seconds"]
    decisions: Annotated[list[DecisionRow], "oldest first"]
    starts: NotRequired[Annotated[list[StartRow], "with `place_at_exec`: the latest starts, oldest first"]]
    placed: NotRequired[Annotated[int, "with `place_at_exec`: the programs placed since the daemon started"]]


class LendingResult(TypedDict):
    lent: Annotated[bool, "the node is configured as a lent machine"]
    owner_active: Annotated[bool, "its owner is using it, so it takes no guests"]


FORMS = {
    "explain": VerbForm(
        "Why the balancer moves a process or leaves it where it is.",
        Explained,
        {"pid": PID, "node": VerbArgument(int, "a destination to explain")},
    ),
    "balancing.decisions": VerbForm(
        "The balancer's recent decisions, which `omsim` can replay. "
        "An ordinary user gets those about their own processes, with an empty `view`.",
        DecisionsResult,
    ),
    "balancing.lending": VerbForm("The state of a lent machine.", LendingResult),
}
