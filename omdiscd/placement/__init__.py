"""Starting programs on other nodes: what is worth it, where to, and the catcher.  See docs/dev/placement.md.

Only files on local file systems are marked, because the kernel fails an exec if it cannot open the file for the
catcher.  Locks, allowed nodes, `iojob`, `stay`, `lstay` and the lists of [balancing] apply as they do to a move.

The waits for a host, a link, a daemon and a placer are longer in proportion on a node with a quota of less than one
processor, or with `[timeouts] scale`.  The time in which the process itself waits for a processor does not count.
"""
