"""The name by which the daemons know the test process of `mosctl doctor`, which they leave out of their counters."""

DOCTOR_PROCESS = "mosctl-doctor"
