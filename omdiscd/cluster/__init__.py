"""The node as a member of its cluster, and what a service sees of that."""
