"""inotify watches."""
