"""Tests with Debian's Slurm on node 1 of a virtual cluster; `make slurm` runs them."""
