from dask_jobqueue import SLURMCluster
from distributed import Client
from powers import PARTS, slow_power

if __name__ == "__main__":
    cluster = SLURMCluster(cores=1, memory="1GB", walltime="00:20:00", death_timeout=600)  # the nodes are slow
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=PARTS)
        client.wait_for_workers(PARTS)
        with open("results", "w") as results:
            print(*client.gather(client.map(slow_power, range(PARTS))), sep="\n", file=results)
