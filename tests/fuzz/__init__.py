"""Fuzzing of the parsers that read another node's or another user's bytes; see docs/dev/testing.md."""
