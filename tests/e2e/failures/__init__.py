"""Killed helpers, cut links and lost hosts."""
