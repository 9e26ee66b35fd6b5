"""Accounting: how many moves were made or failed, and how much CPU time was used away from home."""
