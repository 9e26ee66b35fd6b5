"""The page stream, and which mappings can be migrated."""
