"""Sets up and maintains a cluster's machines over SSH (`kybern cluster`, `kybern upgrade`). The counterpart of k0sctl.

Every operation looks, plans and acts. What a machine has is always read from it, so a second or an interrupted run
needs no record of the first. Machines run the ordinary commands: `install.sh`, `kybern init`, `join`, `reset`.

| module | what |
|---|---|
| `ssh.py`, `shell.py` | connecting to machines; running scripts there as root |
| `calling.py`, `legacy.py` | asking a machine with `kybern call`; the same answers from versions that lack it |
| `inventory.py` | the cluster file: which machines there should be |
| `session.py`, `lock.py`, `record.py` | several people: one command at a time, and a stale file is corrected |
| `facts.py`, `network.py` | look: what each machine has, and which addresses it reaches |
| `plan.py` | plan: the steps, or why there are none |
| `up.py`, `maintenance.py`, `upgrading.py`, `configuring.py`, `masters.py` | act |
| `recovering.py`, `restoring.py`, `destroying.py`, `journals.py` | `recover`, `restore`, `destroy` and `logs` |
| `emptying.py`, `volumes.py`, `resetting.py` | the pods, volumes and program of a machine that leaves |
| `repairing.py`, `reviving.py` | machines whose Python has changed, or whose certificates have expired |
| `readdressing.py`, `reserves.py` | the only master's new address; what machines keep for the host |
| `executing.py` | `exec` |
| `package.py`, `kubeconfig.py` | the wheel that machines get; the user's kubeconfig |
"""
