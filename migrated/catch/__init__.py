"""Catching a process at execve(2), so that its program can start on another node.  See docs/dev/placement.md."""
