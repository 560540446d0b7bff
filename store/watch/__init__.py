"""Delivers changes to watchers. etcd's counterpart: the watchableStore of storage/mvcc."""
