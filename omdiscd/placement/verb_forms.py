"""The arguments and results of the verbs of placement."""

from typing import TypedDict

from omdiscd.control.verb_form import VerbArgument, VerbForm


class Expected(TypedDict):
    pass


FORMS = {
    "placement.expect": VerbForm(
        "Name compilers that are about to be used, so that their first runs are placed too. Others are ignored.",
        Expected,
        {"programs": VerbArgument(list[str], "at most 64 absolute paths, without symbolic links", is_required=True)},
    ),
}
