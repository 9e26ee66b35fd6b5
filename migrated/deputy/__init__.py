"""The deputy, which keeps a migrated process's identity at home: its creation, its channel and injected calls."""
