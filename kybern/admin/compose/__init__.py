"""Converts Compose files to Kubernetes manifests, and applies them. The conversion only reads the project's files.

| module | what |
|---|---|
| `loader/yaml_tags.py`, `loader/interpolation.py` | YAML as Compose reads it; `.env` files and `${VARIABLES}` |
| `loader/short_syntax.py`, `loader/merge.py` | expanding short syntax; merging files |
| `project.py` | loading a project: `include`, `extends`, profiles |
| `fields.py`, `notes.py` | typed field access; notes on unconverted fields |
| `naming.py` | names and labels of generated objects |
| `service/container.py`, `service/workload.py` | a service's pods, and what runs them |
| `service/networks.py` | service names and published ports |
| `storage/`, `mounted.py` | what folders and volumes become; the record of that |
| `converting.py` | the whole conversion |
| `cluster/`, `images/`, `drafting/`, `applying/` | what the cluster has, and what an apply would do to it |
| `plans/`, `operations/`, `session.py` | deciding on a sequence of operations, and executing it |
| `apply.py`, `going_back.py`, `verbs/` | the commands |

Kubernetes has no counterpart of its own; the nearest is Kompose.
"""
