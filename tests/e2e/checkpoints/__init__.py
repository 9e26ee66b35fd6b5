"""Saving jobs to files, and restarting them."""
