"""CRIU's image files: reading and writing them (`image`, `messages`), and one module per correction."""
