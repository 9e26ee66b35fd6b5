"""Rewords a host's explanation of a guest for the user, who sits at home and knows the job by its PID there.  Pure."""

import re

_PROCESS = re.compile(r"\b([Pp]rocess) (\d+)\b")


def retold(line: str, host: int, host_pid: int, home_pid: int) -> str:
    """A line of node `host` about its process `host_pid`, which is `home_pid` at home."""

    def process(match: re.Match[str]) -> str:
        pid = int(match[2])
        return f"{match[1]} {home_pid}" if pid in (host_pid, home_pid) else f"{match[0]} of node {host}"

    line = _PROCESS.sub(process, line).replace("(here)", "(its host)").replace("this node", f"node {host}")
    return re.sub(r"(?<= )here\b", "there", line)
