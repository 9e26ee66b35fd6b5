"""Holds one context of each kind of resource."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager, ExitStack
from types import TracebackType
from typing import Self, TypeVar

_Value = TypeVar("_Value")


class KindContexts:
    """Like an ExitStack, but leaves its contexts in the order in which it has entered them, which is the table's."""

    def __init__(self) -> None:
        self._entered: list[ExitStack] = []

    def enter(self, contexts: Iterable[AbstractContextManager[_Value]]) -> list[_Value]:
        """Enter `contexts` one by one.  If one fails, those before it stay entered."""
        values = []
        for context in contexts:
            self._entered.append(stack := ExitStack())
            values.append(stack.enter_context(context))
        return values

    def close(self) -> None:
        """Leave all contexts.  Idempotent; `enter` may follow."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        leaving = ExitStack()
        while self._entered:
            leaving.push(self._entered.pop())
        leaving.__exit__(kind, error, traceback)
