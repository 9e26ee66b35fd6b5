"""/mfs for users: the files of every node below one directory."""
