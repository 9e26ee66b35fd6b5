"""Whether a process tree may move, and whether it can be dumped at this moment."""
