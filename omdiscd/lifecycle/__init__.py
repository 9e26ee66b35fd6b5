"""The daemon's start, restart and stop."""
