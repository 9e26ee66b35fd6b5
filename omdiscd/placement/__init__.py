"""Starting programs on other nodes: what is worth it, where to, and the catcher.  See docs/dev/placement.md."""
