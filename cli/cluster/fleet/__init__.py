"""Sets up and maintains a cluster's machines over SSH (`kybern cluster`). The counterpart of k0sctl.

The cluster file, `kybern-cluster.yaml`, lists the machines that a cluster should have; its content is called the
inventory. The facts of a machine are what a script reads there: its system, its addresses and its cluster.

Every operation gathers facts, plans, and then acts. A machine's state is always read from the machine, so a run needs
no record of an earlier or interrupted one. Machines run the ordinary commands: `install.sh`, `kybern init`, `join`,
`reset`.

The modules here implement the commands, each of which begins with `session.py`. The subpackages hold their parts.
"""
