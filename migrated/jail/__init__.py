"""The namespaces, root file system and subreaper of a guest."""
