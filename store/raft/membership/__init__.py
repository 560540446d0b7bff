"""Member IDs, membership changes and the cluster version. etcd's counterpart: etcdserver/api/membership."""
