"""The reference of control verbs against the daemon's code.

tests/e2e/administration/test_control_verbs.py checks real answers.
"""

import re
import sys

from tests.support.paths import CHECKOUT

sys.path.insert(0, str(CHECKOUT / "packaging"))

import control_reference

ARGUMENT_READ = re.compile(r'\b(?:args\.get\(|args\[|whole\(args, )"(\w+)"')


def test_the_page_is_current_and_has_every_verb() -> None:
    forms, access = control_reference.declared_forms(), control_reference.registered_verbs()
    assert forms.keys() == access.keys(), "declare each verb in the verb_forms.py of its folder"
    made = control_reference.Page().text(forms, access)
    assert control_reference.TARGET.read_text() == made, "run .venv/bin/python packaging/control_reference.py"


def test_every_argument_that_a_folder_reads_is_declared_in_it() -> None:
    for path in CHECKOUT.glob("omdiscd/*/verb_forms.py"):
        forms = __import__(f"omdiscd.{path.parent.name}.verb_forms", fromlist=["FORMS"]).FORMS
        sources = (file.read_text() for file in path.parent.glob("*.py"))
        functions = (function for source in sources for function in re.split(r"\bdef ", source))
        read = {name for text in functions if "PeerCaller, " not in text for name in ARGUMENT_READ.findall(text)}
        assert read <= {name for form in forms.values() for name in form.arguments}, path
