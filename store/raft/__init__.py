"""The replicated log: Raft on top of PySyncObj. etcd's counterparts: etcd-io/raft and etcdserver's raftNode."""
