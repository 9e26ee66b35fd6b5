"""What the kernel tells of sockets, and of the data and descriptors that wait in them."""
