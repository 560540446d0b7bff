"""The API, clients and utilities that the daemons and the `kybern` command share.

The counterpart of Kubernetes' staging repositories (apimachinery, client-go, component-base) and of kubeadm.
"""

import os

from kybern.version import RELEASE

# uvloop starts programs by fork(2). gRPC's fork handlers would start its threads in the child, which then may abort
# before it executes the program, and would break calls of the parent. gRPC reads the variable on import.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# `kybern.version.version()` has the commit too.
__version__ = RELEASE
