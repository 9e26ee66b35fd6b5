"""Keeps a placed program away while it sets up counters that it can do without."""
