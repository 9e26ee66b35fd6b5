"""The stub that keeps a migrated process's identity at home: its creation, its channel and calls made in it."""
