"""`make soak`: everyday programs under the balancer, random moves and faults, compared with unmoved runs."""
