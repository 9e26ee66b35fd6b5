"""The link between two shims, and the messages of the commit protocol."""
