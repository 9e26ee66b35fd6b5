"""Forming, checking, watching and stopping a cluster."""
