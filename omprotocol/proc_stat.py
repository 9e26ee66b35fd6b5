"""The fields of /proc/PID/stat by name.  Source: proc_pid_stat(5)."""

import os

_LINE_BYTES = 4096
_FIRST = 3
"""The number of the field after the name, in the manual's count."""


class _Number:
    """A field that is converted only when it is read: the daemon parses thousands of lines a second."""

    def __init__(self, number: int) -> None:
        self._index = number - _FIRST

    def __get__(self, stat: ProcStat, _owner: type) -> int:
        return int(stat.fields[self._index])


class ProcStat:
    """One line of the file.  Times are in clock ticks, `rss` in pages.  A field that the line lacks raises IndexError.

    `name`: the command name.  `fields`: the words after it.  `start_ticks` is the manual's `starttime`.
    """

    __slots__ = ("fields", "name")
    ppid = _Number(4)
    pgrp = _Number(5)
    session = _Number(6)
    tty_nr = _Number(7)
    tpgid = _Number(8)
    flags = _Number(9)
    minflt = _Number(10)
    cminflt = _Number(11)
    majflt = _Number(12)
    utime = _Number(14)
    stime = _Number(15)
    cutime = _Number(16)
    cstime = _Number(17)
    priority = _Number(18)
    nice = _Number(19)
    num_threads = _Number(20)
    start_ticks = _Number(22)
    vsize = _Number(23)
    rss = _Number(24)
    startcode = _Number(26)
    endcode = _Number(27)
    startstack = _Number(28)
    nswap = _Number(36)
    cnswap = _Number(37)
    exit_signal = _Number(38)
    processor = _Number(39)
    policy = _Number(41)
    start_data = _Number(45)
    end_data = _Number(46)
    start_brk = _Number(47)
    arg_start = _Number(48)
    arg_end = _Number(49)
    env_start = _Number(50)
    env_end = _Number(51)
    exit_code = _Number(52)

    def __init__(self, line: bytes) -> None:
        head, _, rest = line.rpartition(b")")
        self.name, self.fields = head.partition(b"(")[2], rest.decode().split()

    @classmethod
    def read(cls, task: int | str) -> ProcStat:
        """Of a process or thread id, "self", or "PID/task/TID".  Raises OSError."""
        fd = os.open(f"/proc/{task}/stat", os.O_RDONLY | os.O_CLOEXEC)  # open() would double the system calls
        try:
            return cls(os.read(fd, _LINE_BYTES))
        finally:
            os.close(fd)

    @property
    def command(self) -> str:
        """The name as text."""
        return self.name.decode(errors="replace")

    @property
    def state(self) -> str:
        """The letter that ps shows."""
        return self.fields[0]

    @property
    def cpu_ticks(self) -> int:
        """Its own time in user and system mode."""
        return self.utime + self.stime

    @property
    def childrens_ticks(self) -> int:
        """The same of the children that it has reaped."""
        return self.cutime + self.cstime
