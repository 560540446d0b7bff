"""Connects pods to the network. Counterparts: the CNI plugins bridge and bandwidth, and libcni for other plugins."""
