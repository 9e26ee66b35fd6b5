"""The first step of a move to a host: making a body there, which waits for the commit."""
