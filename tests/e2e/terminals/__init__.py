"""Terminals and job control."""
