"""Directory trees that are identical on two nodes, and are therefore read locally."""
