"""The seeded test of combinations: parallel work under moves, saves and faults, judged by the files that it leaves.

A seed gives the plan of one *round* (plans.py): some pieces of work that share a host, and the steps that disturb them.
rounds.py plays it.  There are two sorts of work, each with an oracle of its own:

* jobs/: parallel jobs that are put together from a starter, a task, a tree and so on.  Each item must be done once.
* batches/: one or two workers whose every state is known.  They are also watched, killed and run again.

To add a mechanism, add an entry to one of these tables:

    who starts the workers         STARTERS in jobs/program/starters.py
    what they do with an item      TASKS in jobs/program/tasks.py
    which real programs they run   TOOLS in jobs/program/tools.py
    which children they have       TREES in jobs/program/trees.py
    what is put before the job     LAUNCHERS in jobs/combination.py
    what is done to a running job  EVENTS and SIGNALS in jobs/events.py
"""
