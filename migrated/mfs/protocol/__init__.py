"""FUSE structures, and the extensions that both ends of MFS know."""
