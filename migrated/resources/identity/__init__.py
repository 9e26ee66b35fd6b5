"""The identity of files (st_dev, st_ino), which a guest sees as at home, and the hooks in its C library."""
