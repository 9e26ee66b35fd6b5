"""The name and command line that a deputy shows for its body."""
