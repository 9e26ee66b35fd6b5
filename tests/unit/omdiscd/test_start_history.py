"""What `mosctl decisions` says of programs that were meant for another node."""

from balancer.starts.lifetimes import Lifetimes
from migrated.core.reasons.placing import NotPlaced
from omdiscd.placement.history import StartHistory
from omdiscd.placement.messages import StartEvent

NO_LINK = NotPlaced.START_NO_LINK()


def why_without_link(history: StartHistory, uid: int) -> str:
    history.add(StartEvent(1.0, 40, 0, "stayed", "/usr/bin/gcc", NO_LINK.sentence, False, NO_LINK.code, uid))
    return history.plain(lambda one: one == uid)["starts"][-1]["why"]


def test_a_refused_link_is_given_as_the_cause_until_it_opens() -> None:
    history = StartHistory(Lifetimes())
    history.note_link(1000, 2, "uid 1000 is om on node 1 but is pat on node 2.")
    assert why_without_link(history, 1000) == "uid 1000 is om on node 1 but is pat on node 2"
    assert why_without_link(history, 1001) == NO_LINK.sentence
    history.note_link(1000, 2, "")
    assert why_without_link(history, 1000) == NO_LINK.sentence
