"""dask's LocalCluster with its default size."""

from dask.distributed import Client, LocalCluster
from spin import TASKS, spin

if __name__ == "__main__":
    with LocalCluster(host="127.0.0.1", dashboard_address="127.0.0.1:0") as cluster, Client(cluster) as client:
        print(client.gather(client.map(spin, TASKS)))
