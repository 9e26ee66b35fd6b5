"""Pure logic: commit states, leases, compatibility of nodes, and constants."""
