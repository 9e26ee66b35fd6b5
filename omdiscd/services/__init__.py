"""The small services, one to a file."""
