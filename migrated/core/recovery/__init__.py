"""The rules by which a job outlives the loss of its host.  Pure.  See docs/dev/recovery.md."""
