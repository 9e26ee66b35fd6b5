"""Read-only facts about processes and sockets, from /proc and sock_diag."""
