"""The arguments and the result of the verb `doctor`."""

from typing import Annotated, TypedDict

from omdiscd.control.verb_form import VerbArgument, VerbForm
from omdiscd.doctor.finding import Finding


class MovableRow(TypedDict):
    node: int
    subject: Annotated[str, "as in its findings"]


class DoctorResult(TypedDict):
    findings: list[Finding]
    movable: Annotated[list[MovableRow], "the nodes to which a test move makes sense"]


FORMS = {
    "doctor": VerbForm(
        "Checks this machine and its connections. Progress lines have `phase` (`checking`) and `node`.",
        DoctorResult,
        {"node": VerbArgument(int, "the only other node to check; all if 0 or absent")},
    ),
}
