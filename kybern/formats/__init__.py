"""File formats that daemons and commands share: image archives, YAML manifests, store snapshots and the trash."""
