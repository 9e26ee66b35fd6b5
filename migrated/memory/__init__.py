"""The page stream, and the check of which memory mappings can migrate."""
