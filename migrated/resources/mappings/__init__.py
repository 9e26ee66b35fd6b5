"""Shared mappings of files."""
