"""Describes a mistake in a TOML file for the person who wrote it: the line, the key, and what is expected. Pure."""

import itertools
import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec import inspect

from omprotocol.text_files import LIMIT_BYTES, suggestion
from omprotocol.toml_text import parse_toml

_PATTERNS = {"^/[^/]": "an absolute path other than /"}
_UNITS = {"_mib": "MiB, written without a unit", "_s": "seconds, written without a unit"}
_CANDIDATES_MAX = 50
_KEY_CHARACTERS_MAX = 256


def syntax_mistake(error: Exception, text: str) -> tuple[int, str]:
    """Line (0: unknown) and description of what `parse_toml` has refused."""
    lines = text.rstrip().split("\n")
    what, _, where = str(error).partition(" (at ")
    found = re.match(r"line (\d+)", where)
    if not where:
        return 0, f"not valid TOML: {what[:80]}"
    line = min(int(found[1]), len(lines)) if found else len(lines)
    hint = ""
    if what == "Invalid value":
        hint = '; text needs straight quotes ("eth1"), switches are true or false'
    elif what.startswith(("Cannot overwrite", "Cannot declare")):
        hint = "; a key or a section may appear only once"
    return line, f"not valid TOML ({what}){hint}: {lines[line - 1].strip()[:80]}"


def value_mistake(
    error: msgspec.ValidationError, raw: Any, form: type, name: str, section_of: Mapping[str, str] | None = None
) -> tuple[list[str], str]:
    """The key, as a path, and the description of what `msgspec` has refused in the section `name` ("": the file).

    `section_of`: for each key of the file, the heading below which it belongs.
    """
    what, _, where = str(error).rpartition(" - at `$") if " - at `$" in str(error) else (str(error), "", "")
    keys = [name] if name else []
    kind: inspect.Type = inspect.type_info(form)
    for key in re.findall(r"\.(\w+)", where):
        keys, kind, raw = [*keys, key], _fields(kind)[key], raw[key]
    if what.startswith("Object contains unknown field"):
        unknown = next(key for key in raw if key not in _fields(kind))
        hint = suggestion(unknown, _fields(kind))
        heading = (section_of or {}).get(unknown)
        if keys:
            hint = f"it belongs in {heading}" if heading else hint
            return [*keys, unknown], f"unknown key {unknown[:40]!r} in [{'.'.join(keys)}]; {hint}"
        if isinstance(raw[unknown], dict):
            return [unknown], f"unknown section [{unknown[:40]}]; {hint}"
        if heading:
            return [unknown], f"the key {unknown!r} must stand below the heading of its section, {heading}"
        return [unknown], f"unknown key {unknown[:40]!r}, outside of any section; see openmosix.toml(5)"
    shown = json.dumps(raw, default=str, ensure_ascii=False)[:80]
    unit = next((f" ({words})" for suffix, words in _UNITS.items() if keys and keys[-1].endswith(suffix)), "")
    return keys, f"{'.'.join(keys)} must be {_expected(kind)}{unit}, not {shown}"


def line_of(text: str, keys: Sequence[str]) -> int:
    """The first line that names the key; 0 if there is none.

    `tomllib` keeps no positions, so each candidate is renamed in turn, to see whether the key moves with it.  In a
    large file, fewer candidates are tried.
    """
    *parents, last = keys
    if not 0 < len(last) <= _KEY_CHARACTERS_MAX:
        return 0
    renamed = f"{last}-renamed"
    candidates = re.finditer(rf"(?<![\w-]){re.escape(last)}(?=[\"']?[ \t]*[=.\]])", text)
    for found in itertools.islice(candidates, min(_CANDIDATES_MAX, 2 * LIMIT_BYTES // (len(text) + 1))):
        try:
            table = parse_toml(text[: found.start()] + renamed + text[found.end() :])
            for parent in parents:
                table = table[parent]
            if renamed in table:
                return text.count("\n", 0, found.start()) + 1
        except ValueError, KeyError, TypeError:
            continue
    return 0


def _fields(kind: inspect.Type) -> dict[str, inspect.Type]:
    return {field.encode_name: field.type for field in kind.fields} if isinstance(kind, inspect.StructType) else {}


def _expected(kind: inspect.Type) -> str:
    match kind:
        case inspect.Metadata():
            return str((kind.extra_json_schema or {}).get("description") or _expected(kind.type))
        case inspect.BoolType():
            return "true or false"
        case inspect.IntType() | inspect.FloatType():
            limits = ((">", kind.gt), (">=", kind.ge), ("<", kind.lt), ("<=", kind.le))
            bounds = " and ".join(f"{sign} {bound:.12g}" for sign, bound in limits if bound is not None)
            return f"{'a whole number' if isinstance(kind, inspect.IntType) else 'a number'} {bounds}".strip()
        case inspect.LiteralType():
            return "one of " + ", ".join(json.dumps(value) for value in kind.values)
        case inspect.StrType():
            return f"{_PATTERNS.get(kind.pattern or '', 'text')} in quotes"
        case inspect.VarTupleType() | inspect.ListType():
            most = f" of at most {kind.max_length} entries" if kind.max_length else ""
            return f"a list in brackets{most}, each entry {_expected(kind.item_type)}"
        case inspect.UnionType():
            return " or ".join(_expected(one) for one in kind.types if not isinstance(one, inspect.NoneType))
        case _:
            return "a section with a heading in single brackets"
