"""The rights, limits and accounts of jobs."""
