"""The program of a job.  It is copied into the job's directory, and knows nothing of the test but these files:

gates/NAME         empty files for which it waits: "go" starts the work, and "end" ends it
gates/compute      if it is there at the start, the workers compute instead of sleeping between items
workers/PID/       the own files of a worker, made at home before it starts; "ready" says that it has started
workers/home/      the same for the process that stays at home
shared/            the files that all of them write
done, */*/done     the items that the job says it has done, one in a line
"""
