"""ConfigMap, Secret, downwardAPI and projected volumes: Kubernetes' `pkg/volume/projected` and AtomicWriter."""
