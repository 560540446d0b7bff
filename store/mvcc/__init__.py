"""The state machine: keys with revisions, transactions, leases and alarms. etcd's counterpart: storage/mvcc."""
