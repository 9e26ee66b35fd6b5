"""Process migration.  The folders are layers, listed in .importlinter and explained in docs/dev/architecture.md."""

from migrated import alias_finder

alias_finder.install()
