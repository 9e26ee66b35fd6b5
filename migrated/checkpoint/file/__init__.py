"""The stored format of a checkpoint."""
