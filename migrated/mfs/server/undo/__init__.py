"""The undo log: takes back what a job has done to home's files since its recovery point."""
