"""The data directory: the write-ahead log and the vote. etcd's counterparts: storage/wal and storage/datadir."""
