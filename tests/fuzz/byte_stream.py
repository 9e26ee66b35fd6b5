"""A socket in memory, for the targets whose parser reads from one."""


class ByteStream:
    """`recv_into` yields what is in `unread`, and then the end of the stream. What is sent is dropped."""

    def __init__(self, unread: bytes = b"") -> None:
        self.unread = unread

    def recv_into(self, room: memoryview, _count: int = 0, _flags: int = 0) -> int:
        part, self.unread = self.unread[: len(room)], self.unread[len(room) :]
        room[: len(part)] = part
        return len(part)

    def send(self, data: memoryview) -> int:
        return len(data)

    def settimeout(self, _timeout_s: float | None) -> None:
        """Nothing here waits."""

    def setsockopt(self, *_: object) -> None:
        """No option changes what is read."""
