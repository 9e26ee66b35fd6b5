"""Directories that are renamed or removed at home while a body knows them."""
