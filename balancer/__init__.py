"""The load balancer: load, gossip, costs, decisions and their explanation.

Pure: no I/O, no clock, and randomness only from a seed. See docs/dev/balancing.md.
"""
