"""Replaces TCP connections in a restore in place."""
