"""Connects the `balancer` package to the daemon: samples this machine and carries out the commands."""
