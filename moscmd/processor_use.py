"""Computes top's "%Cpu(s)" line for this machine from the first line of /proc/stat."""

SHOWN = (("us", 0), ("sy", 2), ("ni", 1), ("id", 3), ("wa", 4), ("hi", 5), ("si", 6), ("st", 7))
"""top's labels, each with the column of /proc/stat that it stands for."""


class ProcessorUse:
    """CPU usage between consecutive calls of `line`. The first call covers the time since boot."""

    def __init__(self) -> None:
        self._before = [0] * len(SHOWN)

    def line(self) -> str:
        """Return the "%Cpu(s)" line for the time since the previous call."""
        with open("/proc/stat", encoding="ascii") as stat:
            now = [int(word) for word in stat.readline().split()[1 : len(SHOWN) + 1]]
        spent = [max(0, after - before) for after, before in zip(now, self._before, strict=True)]
        self._before = now
        whole = sum(spent) or 1
        return "%Cpu(s): " + ", ".join(f"{100 * spent[column] / whole:4.1f} {word}" for word, column in SHOWN)
