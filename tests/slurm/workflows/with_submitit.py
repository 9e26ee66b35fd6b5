import submitit
from powers import PARTS, slow_power

executor = submitit.AutoExecutor(folder="logs", cluster="slurm")
executor.update_parameters(timeout_min=20, mem_gb=1, cpus_per_task=1)
jobs = executor.map_array(slow_power, range(PARTS))
with open("results", "w") as results:
    print(*(job.result() for job in jobs), sep="\n", file=results)
