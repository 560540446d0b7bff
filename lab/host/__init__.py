"""One lab host: its namespaces, network, processes and Docker Engine; the counterpart of a kind node."""
