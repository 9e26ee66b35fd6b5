"""Checkpoints to a file.  Root never opens the file; see docs/dev/checkpoints.md."""
