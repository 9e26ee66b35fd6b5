"""Pipes, sockets, queues and other descriptors that processes share."""
