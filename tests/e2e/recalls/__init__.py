"""System calls that bring a process home."""
