"""A dictionary with a size limit, for tables that peers or users can fill.  Pure."""

from collections import OrderedDict


class BoundedDict[Key, Value](OrderedDict[Key, Value]):
    """Keeps the `limit` keys that were assigned last, the oldest first.  Reading a key does not renew it."""

    def __init__(self, limit: int) -> None:
        super().__init__()
        self._limit = limit

    def __setitem__(self, key: Key, value: Value) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._limit:
            self.popitem(last=False)
