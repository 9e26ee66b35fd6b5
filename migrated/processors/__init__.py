"""Moves between unequal processors: the tracer that catches a missing instruction, and the repair of the loader."""
