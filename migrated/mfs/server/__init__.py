"""The file server at home."""
