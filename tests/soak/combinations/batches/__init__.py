"""Batches of small jobs that are watched, killed and run again.

The jobs append to a shared file, keep a list of finished items, fill a common folder, rewrite a file, or run a pool.
Somebody looks on with wc, cp or tail -f, and jobs get SIGKILL or SIGTERM.

At each exit, the job's files must be in one of the states that `kinds` lists, with their names, bytes, modes and
attributes, and after status 0 in the last.  They must not change after that, and no onlooker may see them go back.
"""
