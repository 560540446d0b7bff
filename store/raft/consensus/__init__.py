"""Elections, log replication, proposals and read indexes. etcd's counterpart: etcd-io/raft."""
