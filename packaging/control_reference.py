"""Makes docs/user/control.md from the verbs that a daemon registers and the `verb_forms.py` of each of its folders.

Usage: .venv/bin/python packaging/control_reference.py
"""

import dataclasses
import importlib
import inspect
import re
import sys
import tempfile
import types
import typing
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any, Literal, NotRequired, get_args, get_origin

import msgspec

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

from omdiscd.configuration.config import Config, NetworkSection  # noqa: E402
from omdiscd.configuration.numbering import load_numbering  # noqa: E402
from omdiscd.configuration.settings import DaemonSettings  # noqa: E402
from omdiscd.control.registry import Access  # noqa: E402
from omdiscd.control.verb_form import VerbForm  # noqa: E402
from omdiscd.daemon import Daemon  # noqa: E402
from omprotocol.paths import Paths  # noqa: E402

TARGET = ROOT / "docs/user/control.md"
SCALARS = {int: "integer", float: "number", bool: "boolean", str: "string", type(None): "null", Any: "any"}
INTRODUCTION = """\
# Control verbs

<!-- Made by packaging/control_reference.py. Do not edit. -->

The commands and the web view reach the daemon through the Unix stream socket `/run/openmosix/control`. A request is one
line of JSON. The daemon sends any number of progress lines, and then a result or an error:

```
{"v": 1, "verb": "migrate", "args": {"pid": 4711, "to": 2}}
{"progress": {"phase": "freeze"}}
{"ok": true, "result": {"pid": 4711, "origin": 1, "target": 2, ...}}
```

An error is `{"ok": false, "error": {...}}`, with a stable `code`, a `message` for people, and the `exit` status for a
command. A refused or failed move may add `reasons` and `causes`, as in [`cantmove`](#cantmove). In Python, call
`omprotocol.control.request(verb, args)`.

A path in a checkpoint verb is exact: each byte that is not UTF-8 is one of the escapes `\\udc80` to `\\udcff`, which
Python's `os.fsencode` turns back. Other names are only for showing, and may have U+FFFD or a spelled-out escape.
Any name may contain control characters, so escape it before you print it.

Released verbs and fields keep working. Ignore fields that you do not know.

If its caller closes the connection, a request that changes something goes on, except that emptying this node starts no
further move. Work that only serves the answer ends.

A client in a PID namespace below the daemon's gets the error `other-pid-namespace` for `process.list`, and for every
request with the argument `pid`. So does a client outside the daemon's namespace whose request has `"own_pids": true`
beside `verb`, as those of the commands have. Without that field, such a client means the node's PIDs.

Below, a type in parentheses applies to all names since the last semicolon; other names are integers. `name?` may be
absent, `type[]` is a list, `{type}` is an object with such values, and a slash separates alternatives. Unless described
otherwise, these arguments mean:

"""
CALLERS = {
    "anyone": "Verbs for everyone",
    "owner": "Verbs for a process's owner\n\nAdministrators may call them too. Some leave system processes to root.",
    "admin": "Verbs for administrators\n\nAn administrator is root, or a member of the group `openmosix`.",
    "root": "Verbs for root",
}
USUAL_ARGUMENTS = {
    "node": "a node; this one if 0 or absent",
    "pid": "a process of this node",
    "cantmove": "also find out why each process cannot move, which is slow",
    "start": "its start time in clock ticks, from `process.table`",
}

Fields = dict[str, tuple[Any, bool, str]]
"""By name: the type, whether it is always present, and the description."""


def declared_forms() -> dict[str, VerbForm]:
    """The forms of all folders, sorted by verb."""
    forms: dict[str, VerbForm] = {}
    for path in ROOT.glob("omdiscd/*/verb_forms.py"):
        forms |= importlib.import_module(f"omdiscd.{path.parent.name}.verb_forms").FORMS
    return dict(sorted(forms.items()))


def registered_verbs() -> dict[str, Access]:
    """The verbs of a daemon that is put together but not started."""
    with tempfile.TemporaryDirectory() as directory:
        paths = Paths(*(Path(directory, name) for name in ("run", "state", "etc")))
        config = Config(network=NetworkSection(address="127.0.0.1"))
        settings = DaemonSettings(config, ("lo",), load_numbering(paths.map_file), bytes(32))
        daemon = Daemon(settings, paths, lambda: settings)
        daemon.register_verbs()
        return daemon.verbs.verbs()


def is_record(kind: Any) -> bool:
    """Whether `kind` is a JSON object with fixed fields."""
    is_struct = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
    return is_struct or typing.is_typeddict(kind) or dataclasses.is_dataclass(kind)


def fields_of(record: Any) -> Fields:
    """The fields of a record."""
    fields = {}
    for name, hint in typing.get_type_hints(record, include_extras=True).items():
        is_required = get_origin(hint) is not NotRequired
        kind = hint if is_required else get_args(hint)[0]
        notes = get_args(kind)[1:] if get_origin(kind) is Annotated else ()
        fields[name] = kind, is_required, " ".join(note for note in notes if isinstance(note, str))
    return fields


def records_in(kind: Any) -> Iterator[Any]:
    """Each mention of a record in the type `kind`, without those in the records' own fields."""
    if is_record(kind):
        yield kind
    for part in get_args(kind):
        yield from records_in(part)


class Page:
    """The text of the reference. A record that is not just one verb's result gets a section at the end."""

    def __init__(self) -> None:
        self._records: dict[str, Any] = {}

    def text(self, forms: dict[str, VerbForm], access: dict[str, Access]) -> str:
        parts = [INTRODUCTION + "".join(f"* `{name}`: {meaning}\n" for name, meaning in USUAL_ARGUMENTS.items())]
        uses = Counter(record for form in forms.values() for record in records_in(form.result))
        callers = {verb: "root" if form.is_for_root else str(access[verb]) for verb, form in forms.items()}
        for caller, verbs in groupby(sorted(forms, key=lambda verb: list(CALLERS).index(callers[verb])), callers.get):
            parts.append(f"## {CALLERS[str(caller)]}\n")
            parts += (self._verb(verb, forms[verb], uses) for verb in verbs)
        sections: dict[str, str] = {}
        while pending := self._records.keys() - sections.keys():
            sections |= {name: f"### {name}\n\n{self._record(self._records[name]).lstrip()}" for name in pending}
        return "\n".join([*parts, "## Objects\n", *(sections[name] for name in sorted(sections))])

    def _verb(self, verb: str, form: VerbForm, uses: Counter[Any]) -> str:
        parts = [f"### `{verb}`\n", f"{form.summary}\n"]
        if form.arguments:
            arguments = {
                name: (one.kind, one.is_required, "" if one.meaning == USUAL_ARGUMENTS.get(name) else one.meaning)
                for name, one in form.arguments.items()
            }
            parts.append(f"Arguments:{self._fields(arguments)}")
        is_its_own = is_record(form.result) and uses[form.result] == 1
        parts.append(f"Result:{self._record(form.result)}" if is_its_own else f"Result: {self._type(form.result)}\n")
        return "\n".join(parts)

    def _record(self, record: Any) -> str:
        about = re.sub(r"(?<=\.)  ", " ", inspect.cleandoc(vars(record).get("__doc__") or ""))
        return self._fields(fields_of(record)) + (f"\n{about}\n" if about else "")

    def _fields(self, fields: Fields) -> str:
        """The rest of a line with the fields that have no description, by type, and then a list of the others."""
        plain: defaultdict[str, list[str]] = defaultdict(list)
        items = []
        for name, (kind, is_required, meaning) in fields.items():
            label = f"`{name}{'' if is_required else '?'}`"
            suffix = "" if self._type(kind) == "integer" else f" ({self._type(kind)})"
            if meaning:
                items.append(f"{label}{suffix}: {meaning}")
            else:
                plain[suffix].append(label)
        line = "; ".join(", ".join(labels) + suffix for suffix, labels in sorted(plain.items()))
        if not line and len(items) == 1:
            line = items.pop()
        return f" {line}".rstrip() + "\n" + ("\n" if items else "") + "".join(f"* {item}\n" for item in items)

    def _type(self, kind: Any) -> str:
        origin, parts = get_origin(kind), get_args(kind)
        if origin is Annotated:
            return self._type(parts[0])
        if origin is Literal:
            return "/".join(f"`{part}`" for part in parts)
        if origin in (typing.Union, types.UnionType):
            return "/".join(map(self._type, parts))
        if origin is dict:
            return "object" if parts[1] is Any else f"{{{self._type(parts[1])}}}"
        if origin is tuple and parts[-1] is not ...:
            return f"[{', '.join(map(self._type, parts))}]"
        if origin in (list, tuple, set, frozenset):
            return f"{self._type(parts[0])}[]"
        if is_record(kind):
            self._records[kind.__name__] = kind
            return f"[{kind.__name__}](#{kind.__name__.lower()})"
        return SCALARS[str if issubclass(kind, str) else kind]


def main() -> int:
    """Write the page."""
    TARGET.write_text(Page().text(declared_forms(), registered_verbs()), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
