"""Offline commands on a data directory or a snapshot: inspect, restore, recover. etcd's counterpart: etcdutl."""
