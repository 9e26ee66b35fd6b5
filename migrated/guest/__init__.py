"""The guest shim: the host's side of the three moves, and the lease."""
