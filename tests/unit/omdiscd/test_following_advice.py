"""Each cause that mostime shows comes with what would help, or says that nothing would."""

import re

import pytest

from balancer.candidates import LOCKED
from balancer.explain import OWN_PROCESSOR
from balancer.slots import HOME_HAS_ROOM
from migrated.core.reasons.placing import HOST_LOST, NotPlaced
from migrated.core.recall import RULES
from omdiscd.following.advice import NOTHING, UNEXPLAINED, with_advice
from omprotocol.reason import HOME_HAD_ROOM


def test_every_recall_and_refusal_has_advice_also_when_a_rest_quotes_it() -> None:
    for template in (*(rule.text for rule in RULES.values()), *(why.sentence for why in NotPlaced), HOST_LOST):
        why = re.sub(r"\{\w+\}", "7", template)
        assert with_advice(why).advice not in ("", UNEXPLAINED), why
        assert with_advice(f"a run was brought home because {why}").advice == with_advice(why).advice


@pytest.mark.parametrize(
    ("why", "advice"),
    [
        ("it was about to lock a file (/tmp/{a}.db)", "Let each run write a file of its own"),
        ("it was about to map /a, which another process uses", "Give each run its own copy"),
        ("it was about to use a kernel keyring", NOTHING),
        ("its runs could not be placed because descriptor 12 is a device", "If that was only inherited, add 12</dev/"),
        (f"{LOCKED}, or its settings allow no other node", "Start the command with mosrun -l"),
        ("each other node had too little free memory for it, or was too busy or too slow", "Free some memory"),
        ("something new", UNEXPLAINED),
    ],
)
def test_the_most_specific_words_decide(why: str, advice: str) -> None:
    assert with_advice(why).advice.startswith(advice)


def test_only_room_at_home_has_its_code() -> None:
    has_code = [with_advice(why).code == HOME_HAD_ROOM for why in (HOME_HAS_ROOM, OWN_PROCESSOR, LOCKED)]
    assert has_code == [True, True, False]
