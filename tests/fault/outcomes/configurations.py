"""Configurations that are accepted, and may be refused late: drawn from the schemas of a pod and of `node.yaml`."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any, get_type_hints

import msgspec
import yaml

from kybern.api import wellknown
from kybern.config.models import NodeConfig
from lab.cluster import daemons
from tests.fault.outcomes.damage import Fault
from tests.fault.outcomes.prober import CommandError, Document
from tests.fault.outcomes.world import World

# What would reach out of the lab: to the machine's kernel and folders, to a registry, or to another server.
_LEFT_ALONE = frozenset(
    {"hostPID", "hostIPC", "hostPath", "privileged", "capabilities", "procMount", "imagePullPolicy", "host"}
    | {"nfs", "iscsi", "cephfs", "rbd", "fc", "glusterfs", "gitRepo", "quobyte", "scaleIO", "reference"}
    | {"address", "agent_address", "masters", "tls", "data_dir", "runtime", "cluster", "kubelet_dir", "static_pods"}
    # This setting on one node takes the sites off all others, as it should.
    | {"ingress"}
)
# Two of three draws go to the fields that most manifests set.
_POPULAR = frozenset({"readinessProbe", "livenessProbe", "resources", "securityContext", "nodeSelector", "volumes"})
# The API refuses most values of some fields, and all values of a few.
_MAX_DRAWS = 6
_NUMBERS = (0, 1, 2, 80, 8081, 65535, 2**31 - 1)
_QUANTITIES = ("0", "1m", "1", "1Mi", "1000Gi", "100%")
_WORDS = ("absent", "absent", "/absent", "/bin", "main", "extra", "n1", "linux", "windows")
_COMMANDS = (["absent"], ["true"], ["false"], ["sh", "-c", "sleep 600; true"])
_RESOURCES = ("cpu", "memory", "ephemeral-storage", "hugepages-2Mi", "example.test/absent")
_LABELS = sorted(
    value + "absent" * value.endswith("/")
    for name, value in vars(wellknown).items()
    if isinstance(value, str) and "kubernetes.io/" in value and ("LABEL" in name or "ROLE" in name)
)
_LOAD = """import pathlib, sys
from kybern.config import loading, models
loading.load(pathlib.Path(sys.argv[1]), models.NodeConfig)"""
_POD, _CONTAINER = "io.k8s.api.core.v1.PodSpec", "io.k8s.api.core.v1.Container"


@dataclass(frozen=True)
class Drawer:
    """Draws values for JSON schemas. Any address among them is `address`, where nothing listens."""

    random: Random
    schemas: Document
    address: str

    def field(self, schema: Document) -> Document:
        """One of an object's optional fields, with a value."""
        names = _optional(schema)
        return {name: self.value(name, schema["properties"][name]) for name in self.random.sample(names, bool(names))}

    def value(self, name: str, schema: Document) -> Any:
        choice = self.random.choice
        if alternatives := schema.get("allOf") or schema.get("anyOf") or schema.get("oneOf"):
            return self.value(name, choice(alternatives))
        if reference := schema.get("$ref", "").rpartition("/")[2]:
            return choice(_QUANTITIES) if reference.endswith("Quantity") else self.value(name, self.schemas[reference])
        if name in ("command", "args"):
            return choice(_COMMANDS)
        if "properties" in schema:
            required = {key: self.value(key, schema["properties"][key]) for key in schema.get("required", ())}
            return required | self.field(schema)
        if "items" in schema:
            return [self.value(name, schema["items"])]
        if "additionalProperties" in schema:
            if "label" in name.lower() or "selector" in name.lower():
                return {choice(_LABELS): "absent"}
            return {choice(sorted(schema.get("default") or _RESOURCES)): choice(_QUANTITIES)}
        return choice(self._scalars(name, schema))

    def _scalars(self, name: str, schema: Document) -> list[Any]:
        if name in ("ip", "nameservers", "upstream_dns"):
            return [self.address]
        if name == "image":
            return ["kybern/busybox:1", f"{self.address}:5000/absent:1"]
        by_type: Document = {"boolean": (True, False), "integer": _NUMBERS, "number": _NUMBERS, "null": (None,)}
        # Kubernetes lists the values of an enumeration only in the description.
        words = [word.strip("'\"`.,") for word in schema.get("description", "").split() if word[0] in "'\"`"]
        return list(schema.get("enum") or by_type.get(schema.get("type", "")) or [*_WORDS, *filter(str.isalpha, words)])


@contextlib.contextmanager
def workload_fault(world: World, random: Random) -> Iterator[Fault]:
    """New workloads, which the prober expects to run. There are several, because most drawn fields are harmless."""
    schemas = json.loads(world.kubectl("get", "--raw=/openapi/v3/api/v1"))["components"]["schemas"]
    drawer, texts, manifests = Drawer(random, schemas, world.lab.subnet.gateway), [], []
    # A CronJob is rare, because its first run is up to a minute away.
    kinds = random.choices(["Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"], [10, 4, 2, 3, 1], k=5)
    for letter, kind in zip("abcde", kinds, strict=True):
        pod, container = _accepted_fields(world, drawer, kind)
        manifests.append(_workload(kind, f"trial-{letter}", pod, container))
        texts.append(f"{kind.lower()}/trial-{letter}: pod {json.dumps(pod)}, container {json.dumps(container)}")
    world.run("kubectl", "create", "--validate=false", "-f-", stdin="\n".join(manifests))
    if "CronJob" in kinds:
        world.pause(60 - time.time() % 60)
    yield Fault("\n  ".join(["new workloads", *texts]))
    world.run("kubectl", "delete", "-f-", stdin="\n".join(manifests))


def _accepted_fields(world: World, drawer: Drawer, kind: str) -> tuple[Document, Document]:
    """Up to three fields of a pod and its container, which the API accepts together."""
    random = drawer.random
    # Without the scheduler, it is the node that has to refuse.
    pod: Document = {"nodeName": "n2"} if kind != "DaemonSet" and random.random() < 1 / 4 else {}
    fields = {_POD: pod, _CONTAINER: {}}
    for owner in random.choices([_POD, _CONTAINER], k=random.randint(1, 3)):
        properties = drawer.schemas[owner]["properties"]
        name = random.choice(
            sorted(set(properties) & _POPULAR) if random.random() < 2 / 3 else _optional(drawer.schemas[owner])
        )
        for _ in range(_MAX_DRAWS):
            drawn = fields | {owner: fields[owner] | {name: drawer.value(name, properties[name])}}
            manifest = _workload(kind, "trial", drawn[_POD], drawn[_CONTAINER])
            with contextlib.suppress(CommandError):
                world.kubectl("create", "--dry-run=server", "--validate=false", "-f-", stdin=manifest)
                fields = drawn
                break
    return fields[_POD], fields[_CONTAINER]


def _optional(schema: Document) -> list[str]:
    return sorted(set(schema.get("properties", ())) - set(schema.get("required", ())) - _LEFT_ALONE)


def _workload(kind: str, name: str, pod: Document, container: Document) -> str:
    labels, batch = {"app": name}, kind.endswith("Job")
    main: Document = {"name": "main", "image": "kybern/hello:1"}
    main |= {"command": ["true"]} if batch else {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}}
    usual = {"terminationGracePeriodSeconds": 1, "restartPolicy": "Never" if batch else "Always"}
    spec: Document = {
        "template": {"metadata": {"labels": labels}, "spec": usual | pod | {"containers": [main | container]}}
    }
    if kind == "CronJob":
        spec = {"schedule": "* * * * *", "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": spec}}
    elif not batch:
        spec["selector"] = {"matchLabels": labels}
    version = "batch/v1" if batch else "apps/v1"
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})


@contextlib.contextmanager
def settings_fault(world: World, random: Random) -> Iterator[Fault]:
    """The agent restarts with up to three drawn settings, which the version under test has accepted."""
    host = random.choice(world.lab.file.nodes)
    file = world.lab.etc(host) / "node.yaml"
    before, draft = file.read_text(), file.with_name("draft.yaml")
    usual = yaml.safe_load(before)
    hints = get_type_hints(NodeConfig, include_extras=True)
    names = sorted(set(hints) - {"name", *_LEFT_ALONE})
    types, schemas = msgspec.json.schema_components([hints[name] for name in names])
    properties = {name: schema | {"default": usual.get(name)} for name, schema in zip(names, types, strict=True)}
    drawer = Drawer(random, schemas, world.lab.subnet.gateway)
    settings: Document = {}
    for _ in range(random.randint(1, 3)):
        while True:
            drawn = settings | drawer.field({"properties": properties})
            draft.write_text(yaml.safe_dump(usual | drawn))
            with contextlib.suppress(CommandError):
                world.run(str(Path(daemons.program("kybern")).with_name("python")), "-P", "-c", _LOAD, str(draft))
                settings = drawn
                break
    draft.replace(file)
    world.restart(host)
    yield Fault(f"{host}: node.yaml has {json.dumps(settings)}", host)
    file.write_text(before)
    world.restart(host)
