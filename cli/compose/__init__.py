"""Converts Compose files to Kubernetes manifests, and applies them. docs/design/compose-plans.md follows a command.

The folders are the steps of a command. Each imports only those above it in this table.

| folder | what |
|---|---|
| `load/` | reads the files into a project: YAML, variables, short syntax, `include` and `extends` |
| `convert/` | turns a project into manifests and notes, without a cluster |
| `cluster/` | reads and writes what the cluster has of a project: its objects, its records and its lock |
| `images/` | builds, pushes and inspects the images, and names them by their digests |
| `draft/` | fits the manifests to what runs, so that unchanged and unnamed services stay as they are |
| `releases/` | decides which releases have worked, and to which one a rollback returns |
| `observe/` | finds out what the manifests would meet, in the cluster and on this computer |
| `execute/` | has the operations of plans, and the session that runs them |
| `plan/` | puts the guards before a goal, and orders the operations. It awaits nothing |
| `verbs/` | takes each command through these steps |

The modules beside them are shared by most steps. Kubernetes has no counterpart of its own; the nearest is Kompose.
"""
