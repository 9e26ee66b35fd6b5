"""The jail of a guest: its namespaces, its root file system, and the subreaper, which is its parent there."""
