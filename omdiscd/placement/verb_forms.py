"""The arguments and results of the verbs of placement."""

from typing import TypedDict

from omdiscd.control.verb_form import VerbArgument, VerbForm


class Expected(TypedDict):
    pass


class PlannedWorkers(TypedDict):
    planned: int


FORMS = {
    "placement.expect": VerbForm(
        "Name compilers that are about to be used, so that their first runs are placed too. Others are ignored.",
        Expected,
        {"programs": VerbArgument(list[str], "at most 64 absolute paths, without symbolic links", is_required=True)},
    ),
    "placement.pool": VerbForm(
        "Announce the workers of a Python pool that the caller is about to start. Says how many are meant for hosts.",
        PlannedWorkers,
        {
            "pid": VerbArgument(int, "the caller", is_required=True),
            "workers": VerbArgument(int, "at most 65536", is_required=True),
        },
    ),
}
