"""What the balancer moves, and what it leaves at home."""
