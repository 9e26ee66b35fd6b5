"""The one file server that serves a placer's compiler jails on all hosts.

Each link has its threads, and its session with its open files, locks, credits, directory leases and undo logs.  The
nodes, the leases, the inotify watches and the journal exist once.  They describe what any host may have cached.

A link works on the tables only during its turn, and never waits for its host then.  So a slow or lost host delays no
other, but a slow disk delays all.
"""
