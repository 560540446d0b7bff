"""Prints what meets the conditions of the upgrade notes: `python FILE machine`, or `objects KUBECONFIG CONTEXT`.

`python FILE pages` prints the notes that the installed version has.

The file is sent to a machine with any version of Kybern, so it imports nothing of Kybern. It changes nothing. A
condition that cannot be checked is left out of the result.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import http.client
import ipaddress
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

import yaml

# Lists the objects at a path of the API.
Lister = Callable[[str], list[Any]]

_MAX_EXAMPLES = 100
_NODES = "/api/v1/nodes"
_CLAIMS = "/api/v1/persistentvolumeclaims"
_INGRESSES = "/apis/networking.k8s.io/v1/ingresses"
_RBAC = "/apis/rbac.authorization.k8s.io/v1"
_ERRORS = (OSError, ValueError, LookupError, http.client.HTTPException, subprocess.SubprocessError)


def _text(path: str) -> str:
    return Path(path).read_text(errors="replace") if Path(path).exists() else ""


def _kernel() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


def _swarm_with_live_restore() -> bool:
    config = json.loads(_text("/etc/docker/daemon.json") or "{}")
    return (
        bool(config.get("live-restore"))
        and Path(config.get("data-root", "/var/lib/docker"), "swarm/state.json").exists()
    )


def _firewall() -> bool:
    if "ENABLED=yes" in _text("/etc/ufw/ufw.conf").split():
        return True
    command = ["systemctl", "is-active", "--quiet", "firewalld", "nftables", "netfilter-persistent"]
    return subprocess.run(command, check=False, timeout=30).returncode == 0


OF_MACHINE: dict[str, Callable[[], object]] = {
    "swap": lambda: Path("/sys/fs/cgroup/cgroup.controllers").exists() and _text("/proc/swaps").splitlines()[1:],
    "linux-6.12": lambda: _kernel() >= (6, 12),
    "before-linux-5.10": lambda: _kernel() < (5, 10),
    "no-dmsetup": lambda: not shutil.which("dmsetup"),
    "proxy": lambda: re.search(r"(?im)^(export )?https?_proxy=[\"']?\w", _text("/etc/environment")),
    "firewall": _firewall,
    "swarm-live-restore": _swarm_with_live_restore,
}


def _names(items: Iterable[Any]) -> list[str]:
    return ["/".join(filter(None, (item["metadata"].get("namespace"), item["metadata"]["name"]))) for item in items]


def _annotations(item: Any) -> Any:
    return item["metadata"].get("annotations") or {}


def _compose(listed: Lister) -> list[str]:
    label = "compose.kybern.io/project"
    kinds = ("apps/v1/deployments", "apps/v1/statefulsets", "apps/v1/daemonsets", "batch/v1/jobs")
    items = (item["metadata"] for kind in kinds for item in listed(f"/apis/{kind}"))
    return sorted({item["labels"][label] for item in items if label in (item.get("labels") or {})})


def _pods_by_claims(listed: Lister, tell_apart: Callable[[Any], object]) -> Iterator[Any]:
    """The pods whose claims are not all alike."""
    claims = dict(zip(_names(listed(_CLAIMS)), listed(_CLAIMS), strict=True))
    for pod in listed("/api/v1/pods") if len(claims) > 1 else ():
        sources = filter(None, (volume.get("persistentVolumeClaim") for volume in pod["spec"].get("volumes") or ()))
        keys = {f"{pod['metadata']['namespace']}/{source['claimName']}" for source in sources}
        if len({tell_apart(claims[key]) for key in keys & claims.keys()}) > 1:
            yield pod


def _hosts(listed: Lister) -> dict[str, set[str]]:
    """The namespaces that use each host of the Ingresses."""
    hosts: dict[str, set[str]] = {}
    for ingress in listed(_INGRESSES):
        for rule in ingress["spec"].get("rules") or ():
            hosts.setdefault(rule.get("host") or "", set()).add(ingress["metadata"]["namespace"])
    return hosts


def _shared_hosts(listed: Lister) -> list[str]:
    hosts = _hosts(listed)
    return [host for host, using in hosts.items() if len(using | hosts.get(f"*.{host.partition('.')[2]}", set())) > 1]


def _roles(listed: Lister, matches: Callable[[Any], object]) -> list[Any]:
    roles = [*listed(f"{_RBAC}/clusterroles"), *listed(f"{_RBAC}/roles")]
    return [role for role in roles if any(map(matches, role.get("rules") or ()))]


def _writes_namespaces(rule: Any) -> object:
    wanted = {"apiGroups": {"", "*"}, "resources": {"namespaces", "*"}, "verbs": {"update", "patch", "delete", "*"}}
    return all(values.intersection(rule.get(field) or ()) for field, values in wanted.items())


def _namespace_writers(listed: Lister) -> Iterator[Any]:
    roles = _names(_roles(listed, _writes_namespaces))
    for binding in listed(f"{_RBAC}/rolebindings"):
        prefix = f"{binding['metadata']['namespace']}/" if binding["roleRef"]["kind"] == "Role" else ""
        if prefix + binding["roleRef"]["name"] in roles:
            yield binding


def _tagged_builds(listed: Lister) -> list[str]:
    """The repositories of pushed images that have several tags."""
    tags = Counter(image["name"].rpartition(":")[0] for image in listed("/kybern/v1/images"))
    return [repository for repository, number in tags.items() if number > 1]


def _is_public(node: Any) -> bool:
    addresses = (each for each in node.get("status", {}).get("addresses") or () if each["type"] == "InternalIP")
    return any(ipaddress.ip_address(each["address"]).is_global for each in addresses)


def _private_ports(listed: Lister) -> Iterator[str]:
    """The ports that load balancers serve on nodes which have a public address besides their internal one."""
    internal = {
        each["address"]
        for node in listed(_NODES)
        if json.loads(_annotations(node).get("kybern.io/network") or "{}").get("endpoints")
        for each in node.get("status", {}).get("addresses") or ()
        if each["type"] == "InternalIP"
    }
    for service in listed("/api/v1/services") if internal else ():
        entries = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
        if entry := next((entry for entry in entries if entry.get("ip") in internal), None):
            for port in entry.get("ports") or service["spec"]["ports"]:
                if not port.get("error"):
                    yield f"{port['port']}/{port.get('protocol', 'TCP')} of {_names([service])[0]}"


def _as_one(texts: Sequence[str]) -> list[str]:
    """Join texts, because a note names only three of the things that meet its condition."""
    more = f" and {len(texts) - _MAX_EXAMPLES} more" if len(texts) > _MAX_EXAMPLES else ""
    return [", ".join(texts[:_MAX_EXAMPLES]) + more] if texts else []


OF_OBJECTS: dict[str, Callable[[Lister], list[str]]] = {
    "claims": lambda listed: _names(listed(_CLAIMS)),
    "replicated": lambda listed: _names(
        volume for volume in listed("/api/v1/persistentvolumes") if "kybern.io/replication" in _annotations(volume)
    ),
    "several-claims": lambda listed: _names(_pods_by_claims(listed, lambda claim: claim["metadata"]["name"])),
    "mixed-schedules": lambda listed: _names(
        _pods_by_claims(listed, lambda claim: _annotations(claim).get("backup.kybern.io/schedule"))
    ),
    "placed-device-claims": lambda listed: _names(
        pod for pod in listed("/api/v1/pods") if pod["spec"].get("nodeName") and pod["spec"].get("resourceClaims")
    ),
    "compose": _compose,
    "ingresses": lambda listed: _names(listed(_INGRESSES)),
    "auth-url": lambda listed: _names(
        each for each in listed(_INGRESSES) if any(key.endswith("/auth-url") for key in _annotations(each))
    ),
    "rate-limits": lambda listed: _names(
        each
        for each in listed(_INGRESSES)
        if any(key.endswith(("/limit-rps", "/limit-rpm", "/limit-connections")) for key in _annotations(each))
    ),
    "shared-hosts": _shared_hosts,
    "wildcard-hosts": lambda listed: [host for host in _hosts(listed) if host.startswith("*")],
    "network-policies": lambda listed: _names(listed("/apis/networking.k8s.io/v1/networkpolicies")),
    "namespace-writers": lambda listed: _names(_namespace_writers(listed)),
    "named-deletecollection": lambda listed: _names(
        _roles(listed, lambda rule: rule.get("resourceNames") and {"deletecollection", "*"} & set(rule["verbs"]))
    ),
    "editors": lambda listed: _names(
        binding
        for binding in (*listed(f"{_RBAC}/rolebindings"), *listed(f"{_RBAC}/clusterrolebindings"))
        if binding["roleRef"]["name"] in ("edit", "admin")
    ),
    "tagged-builds": _tagged_builds,
    "quotas": lambda listed: _names(listed("/api/v1/resourcequotas")),
    "tainted-nodes": lambda listed: _names(node for node in listed(_NODES) if node.get("spec", {}).get("taints")),
    "several-nodes": lambda listed: [""] if len(listed(_NODES)) > 1 else [],
    "thousand-nodes": lambda listed: [""] if len(listed(_NODES)) >= 1000 else [],
    "private-ports": lambda listed: _as_one(list(_private_ports(listed))),
    "public-nodes": lambda listed: _names(filter(_is_public, listed(_NODES))),
}


def of_objects(listed: Lister) -> dict[str, list[str]]:
    """The objects that meet each condition."""
    met = {}
    for name, find in OF_OBJECTS.items():
        with contextlib.suppress(*_ERRORS):
            met[name] = find(listed)[:_MAX_EXAMPLES]
    return met


def of_machine() -> dict[str, list[str]]:
    """Whether this machine meets each condition."""
    met = {}
    for name, holds in OF_MACHINE.items():
        with contextlib.suppress(*_ERRORS):
            met[name] = [""] if holds() else []
    return met


def pages(prefix: Path) -> dict[str, list[str]]:
    """The text of each upgrade page in the manual of an installation."""
    files = prefix.glob("share/doc/kybern/docs/reference/upgrade-to-*.md")
    return {file.name: [file.read_text(encoding="utf-8")] for file in files}


def lister(kubeconfig: Path, context_name: str) -> Lister:
    """List objects with the certificate in a master's kubeconfig."""
    document = yaml.safe_load(kubeconfig.read_bytes())
    entries = {
        kind: {entry["name"]: entry[kind] for entry in document[f"{kind}s"]} for kind in ("context", "cluster", "user")
    }
    context = entries["context"].get(context_name) or entries["context"][document["current-context"]]
    cluster, user = entries["cluster"][context["cluster"]], entries["user"][context["user"]]
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # noqa: TID251 - this file runs beside any version of Kybern
    tls.load_verify_locations(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(b"\n".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
        tls.load_cert_chain(file.name)
    server = urlsplit(cluster["server"]).netloc

    @functools.cache
    def listed(path: str) -> list[Any]:
        # Kybern's own paths take no parameters.
        items, query = list[Any](), {} if path.startswith("/kybern/") else {"limit": "500"}
        with contextlib.closing(http.client.HTTPSConnection(server, timeout=30, context=tls)) as connection:
            while True:
                connection.request("GET", f"{path}?{urlencode(query)}".removesuffix("?"))
                # A refusal has no items.
                page = json.load(connection.getresponse())
                items += page["items"] or []
                if not (token := page.get("metadata", {}).get("continue")):
                    return items
                query["continue"] = token

    return listed


def main(arguments: Sequence[str]) -> None:
    """Print the result as JSON."""
    if arguments[0] == "objects":
        print(json.dumps(of_objects(lister(Path(arguments[1]), arguments[2]))))
    else:
        print(json.dumps(pages(Path(sys.prefix)) if arguments[0] == "pages" else of_machine()))


if __name__ == "__main__":
    main(sys.argv[1:])
