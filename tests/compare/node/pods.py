"""Turns a scenario's pod into a manifest whose containers do what they are told and write down what happens to them.

A scenario's pod is a PodSpec whose containers have no image and no command, but may have these further keys:

    exits: CODE       it exits by itself, at once
    onTerm: CODE      its exit code on SIGTERM (0), or `ignore`
    postStart: HOW    `ok`, or `fails` the first time; preStop likewise, where `fails` always does
    probes: [KIND]    of `startup`, `readiness`, `liveness`; they pass while the file NAME.KIND exists
    failing: [KIND]   those that do not pass until a step says so

Each pod has a folder of the machine at /ctl. Its containers append to `log` there, and read commands from NAME.fifo.
"""

from __future__ import annotations

import copy
from pathlib import Path
from typing import Any

IMAGE, OTHER_IMAGE = "kybern/busybox:1", "kybern/hello:1"
FINALIZER = "compare.kybern.io/observed"
PRIORITY_CLASSES = {"low": -10, "medium": 10, "high": 1000}
_FIRST_PORT = 8000

# What a container can see of its surroundings. Numbers that depend on the node are left out.
_REPORT = r"""report() {
  { env | grep '^X' | sort; id; pwd; echo "args $ARGS"
    for f in $(find -L /v -type f ! -name big ! -path '*/..*' 2>/dev/null | sort); do
      echo "$f $(stat -Lc '%a %u %g' $f) $(head -c 200 $f | tr '\n' ' ')"
    done
    for d in /v/*; do [ -d $d ] && echo "$d $(stat -c '%a %u %g' $d) $(grep " $d " /proc/mounts | cut -d' ' -f4 | cut -c1-2)"; done
    cd /sys/fs/cgroup; echo limits $(cat memory.max cpu.max cpu.weight memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us cpu/cpu.shares)
    cd - >/dev/null; grep -E '^(CapEff|NoNewPrivs)' /proc/self/status
  } >/ctl/$NAME.report 2>/dev/null
}"""  # noqa: E501


def manifest(name: str, node: str, spec: dict[str, Any], folder: Path) -> dict[str, Any]:
    """The pod for a scenario's spec."""
    spec = copy.deepcopy(spec)
    for index, container in enumerate([*spec.get("initContainers", ()), *spec.get("containers", ())]):
        complete(container, _FIRST_PORT + index)
    spec["volumes"] = [*spec.get("volumes", ()), {"name": "ctl", "hostPath": {"path": str(folder)}}]
    defaults = {"terminationGracePeriodSeconds": 30, "automountServiceAccountToken": False, "hostname": "pod"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"tier": "first"}},
        "spec": {**defaults, **spec, "nodeName": node, "tolerations": [{"operator": "Exists"}]},
    }


def complete(container: dict[str, Any], port: int = 0) -> dict[str, Any]:
    """Replace a container's further keys with its command, hooks and probes."""
    name = container.get("name", "")
    probes, failing = container.pop("probes", []), container.pop("failing", [])
    on_term, exits = container.pop("onTerm", 0), container.pop("exits", None)
    lines = [f'NAME={name}; ARGS="$0 $*"; umask 0', _REPORT]
    stop = ":" if on_term == "ignore" else f"exit {on_term}"
    lines.append(
        f"trap 'echo {name} term >>/ctl/log; {stop}' TERM; echo {name} start >>/ctl/log; echo output of {name}"
    )
    lines += [f": >/ctl/{name}.{kind}" for kind in probes if kind not in failing]
    if probes:
        lines.append(f"httpd -p {port} -h /ctl")
    lines.append("report")
    if exits is not None:
        lines.append(f"exit {exits}")
    lines.append(f'exec 3<>/ctl/{name}.fifo; while :; do read -r line <&3 && eval "$line"; done')
    container.setdefault("image", IMAGE)
    # The node expands $(NAME), and turns $$ into $.
    container.setdefault("command", ["sh", "-c", "\n".join(lines).replace("$", "$$")])
    container["volumeMounts"] = [*container.get("volumeMounts", ()), {"name": "ctl", "mountPath": "/ctl"}]
    for kind in probes:
        # Only a liveness probe gives up, and a busy machine is no reason to.
        patience = {"startup": 1000, "liveness": 3, "readiness": 1}[kind]
        probe = {"httpGet": {"path": f"/{name}.{kind}", "port": port}, "periodSeconds": 1, "timeoutSeconds": 20}
        container[f"{kind}Probe"] = {**probe, "failureThreshold": patience}
    if "liveness" in probes:
        container["livenessProbe"]["initialDelaySeconds"] = 3
    once = f"[ -e /ctl/{name}.hooked ] || {{ : >/ctl/{name}.hooked; exit 1; }}"
    # A hook that fails before the program has its trap would leave it deaf to SIGTERM.
    started = f"until [ -e /ctl/{name}.report ]; do sleep 0.2; done"
    for hook, failure in (("postStart", f"{started}; {once}"), ("preStop", "exit 1")):
        if (how := container.pop(hook, None)) is not None:
            script = f"umask 0; echo {name} {hook} >>/ctl/log; {failure if how == 'fails' else ':'}"
            container.setdefault("lifecycle", {})[hook] = {"exec": {"command": ["sh", "-c", script]}}
    return container
