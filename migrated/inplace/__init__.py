"""Restore in place: a returning process is written into its deputy, without CRIU."""
