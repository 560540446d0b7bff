"""Locates and reads container log files: the `logs` package of Kubernetes' `cri-client`."""
