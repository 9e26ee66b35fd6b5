"""Holds one context of each kind of resource."""

from collections.abc import Iterable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from types import TracebackType
from typing import Self


class KindContexts:
    """Like an ExitStack, but leaves its contexts in the order in which it has entered them, which is the table's."""

    def __init__(self) -> None:
        self._entered: list[AbstractContextManager[object]] = []

    def enter[Value](self, contexts: Iterable[AbstractContextManager[Value]]) -> list[Value]:
        """Enter `contexts` one by one.  If one fails, those before it stay entered."""
        values = []
        for context in contexts:
            values.append(context.__enter__())
            if not isinstance(context, nullcontext):
                self._entered.append(context)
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
