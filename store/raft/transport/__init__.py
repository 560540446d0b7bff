"""The TLS connections between members. etcd's counterpart: etcdserver/api/rafthttp."""
