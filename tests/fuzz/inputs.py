"""The targets, the inputs that once broke them, and the means to make their seeds."""

import enum
import pkgutil
from pathlib import Path
from typing import Any

from msgspec import inspect

from tests.fuzz import targets

TARGETS = sorted(module.name for module in pkgutil.iter_modules(targets.__path__))
FOUND = Path(__file__).with_name("found")
SEPARATOR = b"\xfe\xfd\xfe"
"""Divides an input into several messages."""


def found_inputs(target: str) -> list[Path]:
    """The files with inputs that once broke the target."""
    return sorted((FOUND / target).glob("*"))


def examples(form: object) -> list[Any]:
    """Values of the msgspec type `form`: of each alternative, one with the lowest numbers and one with the highest.

    msgspec is compiled, so coverage cannot lead the fuzzer to a message that no seed has.
    """
    kind = inspect.type_info(form)
    alternatives = kind.types if isinstance(kind, inspect.UnionType) else [kind]
    return [_example(one, is_high) for one in alternatives for is_high in (False, True)]


def _example(kind: inspect.Type, is_high: bool) -> Any:
    match kind:
        case inspect.Metadata():
            return _example(kind.type, is_high)
        case inspect.UnionType():
            return _example(kind.types[-1 if is_high else 0], is_high)
        case inspect.BoolType():
            return is_high
        case inspect.IntType() | inspect.FloatType():
            return (kind.le or 1 << 30) if is_high else (kind.ge or 1)
        case inspect.StrType():
            return "a1"
        case inspect.BytesType():
            return b"b" * (kind.min_length or 1)
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.EnumType() if issubclass(kind.cls, enum.Enum):
            return next(iter(kind.cls))
        case inspect.TupleType():
            return [_example(item, is_high) for item in kind.item_types]
        case inspect.CollectionType():
            return [_example(kind.item_type, is_high)] * (kind.min_length or 1)
        case inspect.DictType():
            return {_example(kind.key_type, is_high): _example(kind.value_type, is_high)}
        case inspect.StructType() | inspect.NamedTupleType() | inspect.DataclassType() | inspect.TypedDictType():
            return kind.cls(**{field.name: _example(field.type, is_high) for field in kind.fields})
        case inspect.NoneType() | inspect.AnyType():
            return None
    raise TypeError(f"there is no example of {kind}")
