"""The checks `users` and `people`: whose jobs another node can run, and whom it takes for strangers.  Pure."""

from typing import Final

from migrated.core.same_people import SamePeople, is_same_person
from omdiscd.doctor.finding import Finding
from omdiscd.doctor.verdicts import UserNames

_SHOWN: Final = 3


def check_users(lacks_private_uids: str | None, declared: SamePeople, own: UserNames, theirs: UserNames) -> Finding:
    """`lacks_private_uids`: why that node gives guests none, or ""; None for a release that knows none."""
    if lacks_private_uids is None:
        return Finding("users", "failed", "its release lets an account with the same uid read a guest; upgrade it")
    if not lacks_private_uids:
        return Finding("users", "ok", "a guest gets a private uid there")
    limit = f"it {lacks_private_uids}, so a guest keeps its uid there, and it takes only declared accounts"
    if strangers := _strangers(declared, own, theirs):
        return Finding("users", "failed", f"{limit}; it refuses {strangers}")
    return Finding("users", "ok", limit)


def check_people(node: int, declared: SamePeople | None, own: UserNames, theirs: UserNames) -> Finding:
    """`declared`: that node's `same_people`, None if it has no such setting.  `own`: the users to judge.

    Strangers are the default, so they are no failure.
    """
    if declared is None:
        return Finding("people", "failed", "its release gives its users' files to every equal uid; upgrade it")
    effect = f'a stranger has only the rights of "other" below /mfs/{node}, and controls only its own jobs there'
    if not declared:
        cure = "if equal accounts are the same people, set [accounts] same_people = true on that node"
        return Finding("people", "ok", f"users of this node are strangers there; {effect}; {cure}")
    if strangers := _strangers(declared, own, theirs):
        return Finding("people", "ok", f"strangers there: {strangers}; {effect}")
    return Finding("people", "ok", "accounts whose uid and name agree are declared to be the same people there")


def _strangers(declared: SamePeople, own: UserNames, theirs: UserNames) -> str:
    """The first few of `own` that the other node has not declared, each with the reason; "" if there is none."""
    names_there = dict(reversed(theirs))  # as getpwuid(3), the first name of a uid
    strangers = [
        f"{name} ({_why(uid, name, there)})"
        for uid, name in own
        if not is_same_person(declared, name, there := names_there.get(uid, ""))
    ]
    more = f" and {len(strangers) - _SHOWN} more" if len(strangers) > _SHOWN else ""
    return ", ".join(strangers[:_SHOWN]) + more


def _why(uid: int, name: str, name_there: str) -> str:
    if name_there == name:
        return "not in its [accounts] same_people"
    return f"uid {uid} is {name_there} there" if name_there else f"it lists no account with uid {uid}"
