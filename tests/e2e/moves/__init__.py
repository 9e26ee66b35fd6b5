"""What a process keeps when it moves."""
