"""CRIU's image files: the codec, and one file per correction."""
