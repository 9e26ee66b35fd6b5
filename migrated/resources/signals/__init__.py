"""Signals that a guest sends to processes at home."""
