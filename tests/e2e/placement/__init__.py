"""Programs that start on another node."""
