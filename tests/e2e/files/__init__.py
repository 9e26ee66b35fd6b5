"""The files of a job that is away."""
