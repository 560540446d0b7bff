"""Converts Compose files to Kubernetes manifests, and applies them. The conversion only reads the project's files.

| module | what |
|---|---|
| `load/yaml_tags.py`, `load/interpolation.py` | YAML as Compose reads it; `.env` files and `${VARIABLES}` |
| `load/short_syntax.py`, `load/merge.py` | expanding short syntax; merging files |
| `load/project.py` | loading a project: `include`, `extends`, profiles |
| `load/fields.py`, `notes.py` | typed field access; notes on unconverted fields |
| `naming.py` | names and labels of generated objects |
| `convert/service/container.py`, `convert/service/workload.py` | a service's pods, and what runs them |
| `convert/service/networks.py` | service names and published ports |
| `storage/`, `mounted.py` | what folders and volumes become; the record of that |
| `convert/conversion.py` | the whole conversion |
| `cluster/`, `images/`, `drafting/`, `applying/` | what the cluster has, and what an apply would do to it |
| `plans/`, `operations/`, `execute/session.py` | deciding on a sequence of operations, and executing it |
| `verbs/up.py`, `verbs/rollback.py`, `verbs/` | the commands |

Kubernetes has no counterpart of its own; the nearest is Kompose.
"""
