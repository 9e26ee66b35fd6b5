"""POSIX semaphores that processes at home use too, and the pipes that they guard: what the workers of a pool share."""
