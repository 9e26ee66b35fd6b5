"""Named POSIX semaphores that stay at home: the hooks in the process, their substitutes, and the real ones."""
