"""Regular files: shared offsets, deleted files, memfd and device numbers."""
