"""Parallel jobs, each of which is one combination of a starter, a task, a tree, an ending and a way to leave home.

A job has three workers, and a further process that does the same task at home.  Meanwhile its user, the bystander,
works on files that are none of the job's.  oracle.py has the rules.
"""
