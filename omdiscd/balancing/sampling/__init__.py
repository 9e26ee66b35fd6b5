"""Measures what the processes of this node use and do."""
