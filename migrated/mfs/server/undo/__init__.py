"""The undo log: takes back what a job has done to home's files since its recovery point.

These changes void the point: of an old file's owner or extended attributes, or of an old directory's name or mode; a
new FIFO or socket; an exchange of two names; a directory in the place of a file; a change of both the size and the
names of one old file; overwriting a file that has several names.  So does a lock, unless a placed job takes it on a
file that it has made or overwritten, and any change but appending to another user's file.

Copies of old contents may take 4 MiB, plus 16 MiB for each second since the point, and 256 MiB each.  None is kept on a
disk that has less than 1 GiB free, or under a quota that leaves less.

The host caches symbolic links, so each one that it has read counts as input of all jobs on the connection.  A change
that cannot be attributed to a job voids the points of all of them.
"""
