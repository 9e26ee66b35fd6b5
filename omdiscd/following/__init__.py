"""Follows the descendants of a command for `mostime`."""
