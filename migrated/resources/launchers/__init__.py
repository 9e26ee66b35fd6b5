"""Processes that the balancer has moved only for the sake of their children."""
