"""Named POSIX semaphores that a guest shares with processes at home, and the pipes that they read under such a lock.

The workers of a Python multiprocessing pool share their task queue in this way.
"""
