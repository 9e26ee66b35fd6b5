"""The state of one outgoing move or one placement while its target nodes are asked for leases."""

from balancer.facts import MoveTo, ProcessFacts


class Outgoing:
    """The state of one outgoing move. `waiting` lists the targets not yet asked; `asked` is the last one asked."""

    __slots__ = (
        "ask_id",
        "asked",
        "asked_at",
        "is_first",
        "is_urgent",
        "move",
        "process",
        "program",
        "refusals",
        "started_at",
        "waiting",
    )

    def __init__(self, move: MoveTo, process: ProcessFacts, now: float) -> None:
        self.move = move
        self.process = process
        self.waiting = list(move.targets)
        self.refusals: list[str] = []
        self.is_urgent = False  # see `StartMove`
        self.program, self.is_first = "", True  # see `SentShare`
        self.asked = 0
        self.ask_id = 0
        self.asked_at = now
        self.started_at = now

    def next_target(self, ask_id: int, now: float) -> int:
        """The next node to ask, 0 when all have refused."""
        if not self.waiting:
            self.asked = 0
            return 0
        self.asked = self.waiting.pop(0)
        self.ask_id = ask_id
        self.asked_at = now
        return self.asked


class Placing:
    """The state of one placement. With `compares`, all targets are asked and the least loaded one wins."""

    __slots__ = ("answers", "ask_ids", "compares", "rss_bytes", "since", "token", "waiting")

    def __init__(self, token: int, rss_bytes: float, targets: tuple[int, ...], compares: bool, now: float) -> None:
        self.token = token
        self.rss_bytes = rss_bytes
        self.waiting = list(targets)
        self.compares = compares
        self.ask_ids: dict[int, int] = {}  # ask id -> node
        self.answers: list[tuple[float, int, int]] = []  # load, node, ask id (0 = this node)
        self.since = now
