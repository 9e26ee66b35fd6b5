"""The queues of a pool: pipes that several processes use under a semaphore."""
