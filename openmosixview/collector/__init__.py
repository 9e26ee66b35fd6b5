"""The collector: a program that samples all nodes and stores the samples in an SQLite database, the "history"."""
