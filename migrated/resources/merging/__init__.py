"""Pages that the workers of one parent share on a host."""
