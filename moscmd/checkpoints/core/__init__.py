"""The decisions of the saver.  Pure: no I/O, and the time is an argument."""
