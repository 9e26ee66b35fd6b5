"""Shared memory that stays at home, and causes a recall when it is used."""
