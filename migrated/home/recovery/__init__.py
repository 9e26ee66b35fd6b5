"""Recovery points of a moved job, and its recovery at home when its host is lost.  See docs/dev/recovery.md."""
