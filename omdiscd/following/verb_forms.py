"""The results of the verbs behind `mostime`."""

from typing import Annotated, TypedDict

from omdiscd.control.verb_form import VerbForm
from omdiscd.following.service import CommandUse


class FollowResult(TypedDict):
    pid: Annotated[int, "the calling process"]


FORMS = {
    "follow.begin": VerbForm("Begin to note where the descendants of the calling process run.", FollowResult),
    "follow.end": VerbForm("End that, and return the totals by program.", CommandUse),
}
