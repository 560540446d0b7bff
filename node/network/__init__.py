"""The pod network of a node: addresses, links, tunnels and network policies.

Kubernetes leaves this to a CNI plugin such as Flannel or Calico. `node.proxy` and `node.dns` build on this package,
and `node.netstack` starts all three.
"""

import importlib.util
import sys

# Only pyroute2's layouts of messages are used here. Its `__init__` would load 130 more modules, which take 5 MB, so the
# package is registered without running that.
if "pyroute2" not in sys.modules and (_spec := importlib.util.find_spec("pyroute2")) is not None:
    sys.modules["pyroute2"] = importlib.util.module_from_spec(_spec)
