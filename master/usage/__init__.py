"""CPU, memory and network usage of nodes and pods, with a day of history. Kubernetes: metrics-server."""
