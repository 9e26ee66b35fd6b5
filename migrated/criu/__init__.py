"""Running CRIU through libcriu, only ever in short-lived helper processes."""
