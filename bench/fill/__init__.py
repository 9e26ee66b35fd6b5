"""How long a pool takes to fill a wide cluster: unit costs from virtual nodes, and a simulation that uses them."""
