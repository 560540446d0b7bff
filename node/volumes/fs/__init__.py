"""Mounts, and walks of directory trees that containers write: Kubernetes' `mount-utils` and `pkg/volume/util/fs`."""
