"""The migration service: verbs, precedence and records of moves."""
