"""The home shim: home's side of the commit protocol for the three moves, and the journal."""
