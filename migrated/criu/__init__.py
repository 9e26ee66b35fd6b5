"""Run CRIU through libcriu, always in short-lived helper processes."""
