"""The FUSE proxy on the host."""
