"""Converts `network_mode: service:NAME`. The service, called a guest, becomes a container in its host NAME's pod.

Only the containers of one pod can share a network namespace. `conversion.py` calls `take_hosts` before it reads the
services' network settings, and converts each guest like any other service. `join` then merges the guest's container,
volumes and pod settings into its host's, and rewrites `depends_on` so that it names only hosts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from cli.compose import naming, notes
from cli.compose.convert.service import anonymous, tmpfs, workload
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from kybern.api.records.backups.volume_transfers import HOOK_CONTAINER
from kybern.api.records.compose.docker_network import DOCKER_DNS
from kybern.struct import replace

# By service, the services that it waits for, each with its condition.
Conditions = dict[str, dict[str, str]]

_STARTED = "service_started"
_HEALTHY = "service_healthy"
_COMPLETED = "service_completed_successfully"
# Docker refuses these keys for a container that uses another's network.
_NETWORK_KEYS = ("ports", "networks", "hostname", "dns", "extra_hosts", "links")
# Pod fields on which a guest and its host must agree, each with its key in the file. Otherwise sharing the pod would
# give one of them the node's namespaces, or a runtime that isolates less than its file asks for.
_MUST_AGREE = {"hostPID": "pid", "hostIPC": "ipc", "runtimeClassName": "runtime"}


def take_hosts(pods: Mapping[str, PodBuilder]) -> dict[str, str]:
    """Read `network_mode` where it names a service of the project. Returns the host of each guest.

    Raises:
        ComposeError: when a guest has network settings of its own, or services name each other.
    """
    modes = {f"service:{name}": name for name in pods}
    modes |= {f"container:{n}": name for name, pod in pods.items() if (n := pod.definition.get("container_name"))}
    named = {name: modes[m] for name, pod in pods.items() if (m := str(pod.definition.get("network_mode"))) in modes}
    hosts = {}
    for guest, other in named.items():
        fields = pods[guest].fields
        mode = fields.take("network_mode")
        if keys := [key for key in _NETWORK_KEYS if pods[guest].definition.get(key)]:
            problem = f"{fields.path}.{keys[0]} cannot be used with `network_mode: {mode}`"
            raise ComposeError(problem, f"move it to {other}")
        chain = [guest]
        while chain[-1] in named:
            if named[chain[-1]] in chain:
                raise ComposeError(f"services use each other's network: {' -> '.join(chain)}")
            chain.append(named[chain[-1]])
        hosts[guest] = chain[-1]
    return hosts


def join(pods: Mapping[str, PodBuilder], hosts: Mapping[str, str], conditions: Conditions) -> Conditions:
    """Move each guest into its host's pod, and return the `depends_on` conditions between the resulting pods.

    Call this after all fields have been read.
    """
    completing = {name for waits in conditions.values() for name, state in waits.items() if state == _COMPLETED}
    for name, host_name in hosts.items():
        guest, host = pods[name], pods[host_name]
        if host.refused:
            guest.refuse("network_mode", f"{host_name} cannot run")
        elif completing & {name, host_name} or not (workload.is_single(guest) and workload.is_single(host)):
            guest.refuse("network_mode", f"both it and {host_name} must have one container that keeps running")
        elif keys := [key for field, key in _MUST_AGREE.items() if guest.spec.get(field) != host.spec.get(field)]:
            guest.refuse("network_mode", f"it shares a pod with {host_name}, so both must have the same `{keys[0]}`")
        if name in conditions[host_name]:
            raise ComposeError(f"services wait for each other: {name} -> {host_name} -> {name}")
        if not guest.refused:
            waits = {host_name: _STARTED, **conditions[name]}.items()
            guest.ask(after={pods[n].label: _state(c) for n, c in waits if hosts.get(n, n) == host_name})
            _move(guest, host)
    for host_name in hosts.values():
        _keep_groups_apart(host := pods[host_name])
        if not any(each.definition.get("ipc") for each in (host, *host.guests)):
            tmpfs.keep_shared_memory_apart(host)
    return _between_pods(pods, hosts, conditions)


def _keep_groups_apart(host: PodBuilder) -> None:
    """Have the node leave each container only its own numeric groups, which Kubernetes has only for the whole pod."""
    of_pod = host.spec.get("securityContext", {}).get("supplementalGroups", ())
    for pod in (host, *host.guests):
        own = {int(group) for group in map(str, pod.definition.get("group_add") or ()) if group.isdecimal()}
        pod.extras = replace(pod.extras, foreign_groups=tuple(group for group in of_pod if group not in own))


def _state(condition: str) -> Literal["started", "ready"]:
    return "ready" if condition == _HEALTHY else "started"


def _move(guest: PodBuilder, host: PodBuilder) -> None:
    workload.read_guest(guest, host.service)
    anonymous.add_claims(guest, 1)
    guest.building.notes.leftovers(guest.service, guest.fields, notes.SERVICE)
    guest.remark("network_mode", f"it is a container in the pod of {host.service}; a change to either replaces both")
    if not guest.definition.get("ipc"):
        tmpfs.keep_shared_memory_apart(guest)
    _move_volumes(guest, host)
    _move_settings(guest, host)
    host.guests.append(guest)
    if HOOK_CONTAINER in guest.annotations and HOOK_CONTAINER in host.annotations:
        raise ComposeError(f"{guest.fields.path}.x-kybern.backup: only one of the services in a pod can have it")
    # Only the host's DNS annotation counts, because the host may have `network_mode` `host` or `none`.
    guest.annotations.pop(DOCKER_DNS, None)
    host.annotations = {**guest.annotations, **host.annotations}
    host.binds += guest.binds
    host.writes_to_volume |= guest.writes_to_volume
    host.writes_to_host |= guest.writes_to_host
    host.depend(guest.digest())


def _move_volumes(guest: PodBuilder, host: PodBuilder) -> None:
    renamed = {}
    for volume in guest.spec.get("volumes", ()):
        old, volumes = volume["name"], host.spec.setdefault("volumes", [])
        if "persistentVolumeClaim" in volume and volume in volumes:
            continue
        new = renamed[old] = host.unused_volume_name(naming.label(old))
        volumes.append({**volume, "name": new})
        if old in guest.tmpfs:
            host.tmpfs[new] = guest.tmpfs[old]
        if old in guest.files:
            host.files[new] = guest.files[old]
        if old in guest.devices:
            host.devices[new] = guest.devices[old]
    for mount in guest.container.get("volumeMounts", ()):
        mount["name"] = renamed.get(mount["name"], mount["name"])


def _move_settings(guest: PodBuilder, host: PodBuilder) -> None:
    """Merge a guest's settings that Docker has per container, but Kubernetes only per pod, into its host's."""
    grace = "terminationGracePeriodSeconds"
    host.spec[grace] = max(host.spec[grace], guest.spec[grace])
    for key, value in guest.spec.get("nodeSelector", {}).items():
        if host.spec.setdefault("nodeSelector", {}).setdefault(key, value) != value:
            guest.refuse("network_mode", f"it must run on another node than {host.service}")
    host.spec |= {key: guest.spec[key] for key in ("os", "shareProcessNamespace") if key in guest.spec}
    if "shareProcessNamespace" in host.spec:
        guest.remark("init", f"on a node without tini, it and {host.service} see each other's processes")
    if "dnsConfig" in guest.spec and guest.spec["dnsConfig"] != host.spec.get("dnsConfig"):
        guest.remark("network_mode", f"it has the DNS settings of {host.service}")
    own, shared = guest.spec.get("securityContext", {}), host.spec.get("securityContext", {})
    if "fsGroup" in own:
        shared.setdefault("fsGroup", own["fsGroup"])
    for key in ("supplementalGroups", "sysctls"):
        if entries := [entry for entry in own.get(key, ()) if entry not in shared.get(key, ())]:
            shared[key] = [*shared.get(key, ()), *entries]
    if shared:
        host.spec["securityContext"] = shared


def _between_pods(pods: Mapping[str, PodBuilder], hosts: Mapping[str, str], conditions: Conditions) -> Conditions:
    merged: Conditions = {name: {} for name in conditions if name not in hosts}
    for name in (*merged, *hosts):
        for dependency, condition in conditions[name].items():
            waiting, awaited = hosts.get(name, name), hosts.get(dependency, dependency)
            if waiting == awaited:
                continue
            if name in pods and _waits_for(merged, awaited, waiting):
                pods[name].note("depends_on", f"{dependency} is not waited for: it waits for the pod of {waiting}")
            elif merged[waiting].get(awaited, _STARTED) == _STARTED:
                merged[waiting][awaited] = condition
    return merged


def _waits_for(conditions: Conditions, waiting: str, awaited: str) -> bool:
    reached = [waiting]
    for name in reached:
        reached.extend(conditions[name].keys() - reached)
    return awaited in reached
