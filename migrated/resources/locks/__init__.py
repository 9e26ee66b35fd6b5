"""flock and record locks."""
