"""The Python interface that docs/user/python.md declares exists, and takes the arguments that the page shows."""

import importlib
import inspect
import operator
import re

from tests.support.paths import CHECKOUT


def test_every_declared_name_takes_its_declared_arguments():
    page = (CHECKOUT / "docs/user/python.md").read_text()
    rows = re.findall(r"^\| `([\w.]+)` \| (.*?) \|", page, re.MULTILINE)
    assert len(rows) >= 9
    for module, names in rows:
        for name, arguments in re.findall(r"`([\w.]+)(?:\((.*?)\))?`", names):
            found = operator.attrgetter(name)(importlib.import_module(module))
            if arguments:
                parameters = list(inspect.signature(found).parameters)
                assert parameters[: len(arguments.split(", "))] == arguments.split(", "), name
