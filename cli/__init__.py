"""The `kybern` command, the top layer; the counterpart of `kubeadm`, `etcdctl` and `kompose`.

gRPC's own log lines are silenced, since the commands report failures themselves. gRPC reads the variable on import,
so it must be set first.
"""

import os

os.environ.setdefault("GRPC_VERBOSITY", "NONE")
