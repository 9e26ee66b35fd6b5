"""The services that fit into one file."""
