"""Keeps a placed program away while its virtual machine sets up its performance counters."""
