"""The simulated environment of a cluster: time, hosts, disks, the network, workers and faults."""
