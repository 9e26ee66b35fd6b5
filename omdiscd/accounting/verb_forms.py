"""The arguments and the result of the verb `report`."""

from typing import Annotated, TypedDict

from omdiscd.accounting.service import NodeCounts
from omdiscd.control.verb_form import VerbArgument, VerbForm


class ReportResult(TypedDict):
    nodes: Annotated[dict[str, NodeCounts], "by node number"]
    missing: Annotated[dict[str, str], "by node number, why its counts are absent"]


FORMS = {
    "report": VerbForm(
        "Moves, failures and guests' CPU time, by user and pair of nodes.",
        ReportResult,
        {"node": VerbArgument(int, "only this node; all if 0 or absent")},
    ),
}
