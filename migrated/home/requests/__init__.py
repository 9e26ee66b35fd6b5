"""From a request to a move: which move it takes, and when it is retried."""
