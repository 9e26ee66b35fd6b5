"""CPU time over moves: each kernel counts only what was used on it, and the process is told the sum."""
