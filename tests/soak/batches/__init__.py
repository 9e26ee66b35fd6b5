"""Batches of jobs under cuts, crashes and kills, judged by the files that they leave.

The jobs append to a shared file, keep a list of finished items, fill a common folder, rewrite a file, or run a pool.
Somebody looks on with wc, cp or tail -f.  Hosts are cut off or crash for 2 to 90 s, and jobs get SIGKILL or SIGTERM.  A
killed job is run again.  A fault is one cut, crash or signal that hits a running batch.

At each exit, the job's files must be in one of the states that `kinds` lists, with their names, bytes, modes and
attributes, and after status 0 in the last.  They must not change after that, and no onlooker may see them go back.

For a wrong result, the long run prints the seed and the difference, and keeps the plan, files and logs in
build/batches/.  tests/e2e/test_batches.py plays four short rounds.
"""
