"""A cluster of virtual nodes on one machine, for experiments and tests."""
