"""The API, clients and utilities that the daemons share, and above them the `kybern` command and its libraries.

The counterpart of Kubernetes' staging repositories (apimachinery, client-go, component-base) and of kubeadm.
"""

from kybern.version import RELEASE

# `kybern.version.version()` has the commit too.
__version__ = RELEASE
