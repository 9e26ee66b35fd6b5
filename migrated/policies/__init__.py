"""Rules that use the hooks of a resource kind, but carry no state of a process."""
