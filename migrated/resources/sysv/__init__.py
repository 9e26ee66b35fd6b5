"""System V semaphores and message queues."""
