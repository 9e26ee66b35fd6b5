"""Lists the public Python names of a release with their signatures, and checks such a list against today's code.

A line is `MODULE NAME [SIGNATURE]`.  NAME is `function`, `CONSTANT`, `Class` or `Class.member`.  A signature keeps only
what a caller depends on: `async(a,/,b,c=,*,d=)`.  To list a release, run this file in the top directory of its source:

    python PATH/tests/support/public_names.py > PATH/tests/samples/VERSION/signatures.txt
"""

from __future__ import annotations

import ast
import enum
import importlib
import inspect
import sys
from collections.abc import Iterator
from inspect import Parameter
from pathlib import Path

PACKAGES = ("balancer", "migrated", "moscmd", "omdiscd", "omlab", "omprotocol", "omsetup", "openmosixview")
_INTERNAL = tuple(f"migrated.{name}." for name in ("shim", "home", "guest", "resources", "registry"))
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_STARS = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}


def listing(top: Path) -> Iterator[str]:
    """The lines for the source tree `top`, from which the packages must be importable."""
    for path in sorted(path for package in PACKAGES for path in (top / package).rglob("*.py")):
        module = ".".join(path.relative_to(top).with_suffix("").parts).removesuffix(".__init__")
        if "._" in module or module.endswith("_pb2") or f"{module}.".startswith(_INTERNAL):
            continue
        for name, is_callable in dict(_definitions(ast.parse(path.read_text()).body)).items():
            yield f"{module} {name} {_signature(_find(module, name)) if is_callable else ''}".rstrip()


def breach(line: str) -> str:
    """How today's code fails a caller that relies on `line`; empty if it does not."""
    module, name, *released = line.split()
    try:
        found = _find(module, name)
    except (ImportError, AttributeError) as error:
        return f"{module}.{name} is gone: {error}"
    if released and not accepts(today := _signature(found), released[0]):
        return f"{module}.{name} was {released[0]} and is {today or 'not callable'}"
    return ""


def accepts(today: str, released: str) -> bool:
    """Whether every call that fits the signature `released` fits `today`, with each argument in the same role."""
    if today == released:
        return True
    if today.partition("(")[:2] != released.partition("(")[:2]:
        return False
    old, new = _parameters(released), _parameters(today)
    positional = [one for one in new if one.kind in _POSITIONAL]
    named = {one.name: one for one in new if one.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)}
    always_given = set()
    for index, before in enumerate(old):
        if before.kind in _STARS:
            now = next((one for one in new if one.kind == before.kind), None)
        elif before.kind is Parameter.KEYWORD_ONLY:
            now = named.get(before.name)
        else:
            now = positional[index] if index < len(positional) else None
            if before.kind is Parameter.POSITIONAL_OR_KEYWORD and now is not (by_name := named.get(before.name)):
                if by_name is None or by_name.kind is not Parameter.KEYWORD_ONLY:
                    return False
                before = before.replace(default=0)  # renamed, with the old name kept as a keyword: either may be absent
        if now is None:
            return False
        if before.default is Parameter.empty:
            always_given.add(now.name)
    return all(one.name in always_given or one.default is not Parameter.empty or one.kind in _STARS for one in new)


def _definitions(body: list[ast.stmt], owner: str = "") -> Iterator[tuple[str, bool]]:
    """The public names that these statements define, except the logger, and whether each is a function or class."""
    for statement in body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            if not statement.name.startswith("_"):
                yield owner + statement.name, True
                if isinstance(statement, ast.ClassDef):
                    yield from _definitions(statement.body, f"{owner}{statement.name}.")
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            for target in statement.targets if isinstance(statement, ast.Assign) else [statement.target]:
                for node in target.elts if isinstance(target, ast.Tuple) else [target]:
                    if isinstance(node, ast.Name) and not node.id.startswith("_") and owner + node.id != "log":
                        yield owner + node.id, False


def _find(module: str, name: str) -> object:
    found: object = importlib.import_module(module)
    for part in name.split("."):
        declared = (vars(base).get("__annotations__", ()) for base in getattr(found, "__mro__", ()))
        is_field = any(part in fields for fields in declared)  # one without a default is no attribute of the class
        found = getattr(found, part, None) if is_field else getattr(found, part)
    return found


def _signature(found: object) -> str:
    if not callable(found) or isinstance(found, enum.EnumType):
        return ""
    try:
        parameters = inspect.signature(found).parameters.values()
    except ValueError:  # a class that inherits its constructor from a built-in one
        return ""
    aliases = getattr(found.__init__ if isinstance(found, type) else found, "old_keywords", {})  # see alias_finder.py
    old = {new: old for old, new in aliases.items()}
    bare = [
        Parameter(old.get(one.name, one.name), one.kind, default=one.empty if one.default is one.empty else 0)
        for one in parameters
    ]
    text = str(inspect.Signature(bare)).replace("=0", "=").replace(" ", "")
    return f"async{text}" if inspect.iscoroutinefunction(found) else text


def _parameters(signature: str) -> list[Parameter]:
    found: list[Parameter] = []
    is_keyword_only = False
    for word in filter(None, signature.removeprefix("async").strip("()").split(",")):
        if word == "/":
            found = [one.replace(kind=Parameter.POSITIONAL_ONLY) for one in found]
        elif word.startswith("*"):
            is_keyword_only = True
            found += [Parameter(word.lstrip("*"), kind) for kind, stars in _STARS.items() if _has_stars(word, stars)]
        else:
            kind = Parameter.KEYWORD_ONLY if is_keyword_only else Parameter.POSITIONAL_OR_KEYWORD
            found.append(Parameter(word.rstrip("="), kind, default=0 if word.endswith("=") else Parameter.empty))
    return found


def _has_stars(word: str, stars: str) -> bool:
    return word.removeprefix(stars).isidentifier()


if __name__ == "__main__":
    sys.path[0] = str(Path.cwd())
    print(*listing(Path.cwd()), sep="\n")
