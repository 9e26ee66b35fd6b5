"""Predicts how much of a process's memory its move will send.

Compression and page offers can make that a small part, and the workers of one pool are alike in this.  The first worker
on a host is a case of its own, because only the others find their parent's data there.
"""


class SentShare:
    """Remembers the moves of one program: the last that has had one."""

    def __init__(self) -> None:
        self._program = ""
        self._hosts: set[int] = set()
        self._shares: dict[bool, float] = {}  # by `is_first`

    def is_first(self, program: str, node: int) -> bool:
        """Whether no process of this program has arrived on the node yet."""
        return program != self._program or node not in self._hosts

    def of(self, program: str, *, is_first: bool) -> float:
        """The part of its resident size that a process is expected to send; 1 if that is not known."""
        return self._shares.get(is_first, self._shares.get(True, 1.0)) if program == self._program else 1.0

    def learn(self, program: str, node: int, share: float, *, is_first: bool) -> None:
        """Take a move that has ended well.  Processes without a program have nothing in common."""
        if not program:
            return
        if program != self._program:
            self._program, self._hosts, self._shares = program, set(), {}
        self._hosts.add(node)
        self._shares[is_first] = share
