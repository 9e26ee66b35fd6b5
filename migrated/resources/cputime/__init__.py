"""CPU time across moves: each kernel counts only its own share, and the process is shown the sum."""
