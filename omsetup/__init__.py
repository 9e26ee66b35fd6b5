"""What pip cannot install: CRIU and system packages. The shell files here are links to those of `make setup`."""
