"""Regular files: shared offsets, deleted files and memfd."""
