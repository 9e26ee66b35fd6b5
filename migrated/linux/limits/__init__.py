"""Linux's limits on descriptors, inotify and fanotify: staying clear of them, and recognising them."""
