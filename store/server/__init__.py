"""A running member: requests, lease expiry, compaction, quota and backups. etcd's counterpart: etcdserver."""
