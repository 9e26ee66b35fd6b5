"""Process migration.  The folders are layers, listed in .importlinter and explained in docs/dev/architecture.md."""
