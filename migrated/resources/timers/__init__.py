"""POSIX timers."""
