"""CPython's own tests of queues and pools, with every child process on another node."""
