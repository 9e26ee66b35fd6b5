"""Keeps a working node from being suspended automatically."""
