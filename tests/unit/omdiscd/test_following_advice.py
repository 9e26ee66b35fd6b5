"""Each cause that mostime shows comes with what would help, or says that nothing would."""

import ast
import functools
import re
from pathlib import Path

import pytest

from balancer.candidates import LOCKED
from balancer.explain import OWN_PROCESSOR
from balancer.starts.slots import HOME_HAS_ROOM
from migrated.core.reasons.placing import HOST_LOST, NotPlaced
from migrated.core.recall import RULES
from omdiscd.following.advice import _BY_WORDS, NOT_LEARNED, NOTHING, UNEXPLAINED, with_advice
from omprotocol.reason import HOME_HAD_ROOM

ROOT = Path(__file__).resolve().parents[3]
GIVING_CAUSES = {
    "balancer/candidates.py": {"process_reason"},
    "balancer/explain.py": {"_why_it_stays", "_why_no_node"},
    "omdiscd/balancing/automatic.py": {"exempt_reason"},
    "omdiscd/balancing/plugin.py": {"_why_off"},
    "omdiscd/placement/service.py": {"why_not_placed", "_why_off", "_why_none_is_placed"},
}
"""The functions that return a cause in words."""


@functools.cache
def sources() -> dict[str, str]:
    paths = (path for room in ("balancer", "migrated", "omdiscd") for path in (ROOT / room).rglob("*.py"))
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def texts_in(node: ast.AST) -> list[str]:
    """The string literals other than docstrings, with a 7 in each field."""
    match node:
        case ast.Expr(ast.Constant()):
            return []
        case ast.Constant(str(text)):
            return [text]
        case ast.JoinedStr(parts):
            return ["".join(str(part.value) if isinstance(part, ast.Constant) else "7" for part in parts)]
    return [text for child in ast.iter_child_nodes(node) for text in texts_in(child)]


def test_every_cause_that_the_balancer_or_placement_gives_has_advice() -> None:
    given: list[ast.AST] = []
    for path, names in GIVING_CAUSES.items():
        nodes = ast.walk(ast.parse(sources()[path]))
        functions = [node for node in nodes if isinstance(node, ast.FunctionDef) and node.name in names]
        assert {function.name for function in functions} == names
        given += [node for function in functions for node in ast.walk(function) if isinstance(node, ast.Return)]
    for source in (text for path, text in sources().items() if path.startswith("balancer/") and "Stay(" in text):
        calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
        given += [call for call in calls if ast.unparse(call.func) == "Stay"]
    causes = [text for node in given for text in texts_in(node) if len(re.findall("[a-z]+", text)) > 2]
    assert "a move would cost more time than it saves" in causes
    assert [why for why in causes if with_advice(why).advice == UNEXPLAINED] == []


def test_no_advice_is_for_words_that_the_source_has_lost() -> None:
    """A cause that is reworded would otherwise lose its advice unnoticed."""

    def is_in_source(template: str) -> bool:
        words = re.sub(r"\{\w+\}", "7", template).removeprefix("it was about to ")
        longest = max(words.split("7"), key=len)
        found = (text for path, text in sources().items() if longest in text and path != "omdiscd/following/advice.py")
        return any(words in text for source in found for text in texts_in(ast.parse(source)))

    assert [words for words in _BY_WORDS if words != NOT_LEARNED and not is_in_source(words)] == []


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
