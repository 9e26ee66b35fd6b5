"""The placer: the home end of programs that start on another node.  See docs/dev/placement.md."""
