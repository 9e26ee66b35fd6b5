"""The arguments and the results of the verbs `report` and `timeline`."""

from typing import Annotated, TypedDict

from omdiscd.accounting.service import NodeCounts
from omdiscd.control.verb_form import VerbArgument, VerbForm
from omprotocol.job_stays import TimelinePage


class ReportResult(TypedDict):
    nodes: Annotated[dict[str, NodeCounts], "by node number"]
    missing: Annotated[dict[str, str], "by node number, why its counts are absent"]


FORMS = {
    "report": VerbForm(
        "Moves, failures and guests' CPU time, by user and pair of nodes.",
        ReportResult,
        {"node": VerbArgument(int, "only this node; all if 0 or absent")},
    ),
    "timeline": VerbForm(
        "Where this node's latest jobs have run, and when: those that were moved, and the runs of programs that can be "
        "placed.",
        TimelinePage,
        {
            "life": VerbArgument(str, "from the last answer"),
            "after": VerbArgument(int, "`serial` of the last answer; all stays if absent"),
        },
    ),
}
