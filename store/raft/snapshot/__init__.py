"""Takes, stores and transfers snapshots. etcd's counterpart: etcdserver/api/snap."""
