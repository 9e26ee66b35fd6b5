"""The load balancer: load, gossip, costs, decisions and their explanation.

Pure: no I/O, no clock, and randomness only from a seed. Only the simulator's command line, simulate/main.py, uses
files and prints. See docs/dev/balancing.md.
"""
