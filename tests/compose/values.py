"""Reads a service's values back from the manifests, without the converter's help, and compares them with the model."""

from __future__ import annotations

import base64
import copy
import math
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cli.compose import naming
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import variables
from cli.compose.convert.service.pod_builder import HIDDEN
from kybern.api import quantity, wellknown
from kybern.api.records.compose import like_docker
from kybern.api.records.compose.docker_network import HOST_GATEWAY_NAMES
from kybern.api.records.compose.hidden_commands import PREFIX
from kybern.document import Document
from kybern.duration import parse_duration

# The field; what a note must mention to explain a difference; Compose's value; ours.
Value = tuple[str, str, Any, Any]


def differences(model: Document, converted: ConvertedProject) -> Iterator[str]:
    """The values that differ without a note that says so."""
    for name in model["services"]:
        if name in converted.left_out:
            continue
        notes = [note for note in converted.notes if note.service == name]
        for field, subject, expected, actual in _Service(name, model, converted).values():
            if expected != actual and not any(n.field.startswith(field) and subject in n.text for n in notes):
                yield f"{field} of {name}: {subject} is {actual!r}, in Compose {expected!r}"


def _expanded(text: str) -> str:
    """What the kubelet makes of a text, if every variable is defined."""
    return re.sub(r"\$\$|\$\(\w+\)", lambda match: "$" if match[0] == "$$" else "<expanded>", text)


def _seconds(text: str) -> int:
    return max(1, math.ceil(parse_duration(text)))


class _Service:
    def __init__(self, name: str, model: Document, converted: ConvertedProject) -> None:
        self.name, self.service, self.label = name, model["services"][name], naming.label(name)
        self.volumes = model.get("volumes", {})
        self.objects = {(d["kind"], d["metadata"]["name"]): d for d in converted.shared}
        self.workload, self.container = next(
            (workload, container)
            for workload in converted.workloads
            for container in workload.document["spec"]["template"]["spec"]["containers"]
            if container["name"] == self.label
        )
        self.is_guest = self.container is not self.workload.document["spec"]["template"]["spec"]["containers"][0]
        self.container = copy.deepcopy(self.container)
        hidden = [entry for entry in self.container.get("env", ()) if entry["name"].startswith(PREFIX)]
        variables.reveal(self.container, {entry["name"]: self.value(entry).encode() for entry in hidden})
        self.container["env"] = [entry for entry in self.container.get("env", ()) if entry not in hidden]
        self.template = self.workload.document["spec"]["template"]
        self.pod = self.template["spec"]
        self.request = like_docker.of_annotations(self.template["metadata"]["annotations"]).containers[self.label]

    def values(self) -> Iterator[Value]:
        for part in (self.process, self.security, self.resources, self.health, self.network, self.names, self.mounts):
            # A service in the pod of another has no name, as under Docker.
            if part != self.names or not self.is_guest:
                yield from part()

    def process(self) -> Iterator[Value]:
        service, container = self.service, self.container
        if "image" in service:
            yield "image", "", service["image"], container["image"]
        argv = [*(service.get("entrypoint") or ()), *(service.get("command") or ())]
        yield "command", "", argv, [_expanded(w) for w in (*container.get("command", ()), *container.get("args", ()))]
        yield "entrypoint", "", service.get("entrypoint") is not None, bool(container.get("command"))
        yield "working_dir", "", service.get("working_dir", ""), container.get("workingDir", "")
        yield "tty", "", service.get("tty", False), container.get("tty", False)
        yield "stdin_open", "", service.get("stdin_open", False), container.get("stdin", False)
        expected, actual = service.get("environment", {}), {e["name"]: self.value(e) for e in container.get("env", ())}
        for name in expected.keys() | actual.keys():
            yield "environment", name, expected.get(name), actual.get(name)
        for name, value in (service.get("labels", {}) | service.get("annotations", {})).items():
            actual_label = self.template["metadata"].get("annotations", {}).get(name)
            yield "labels", name, value, value if actual_label == HIDDEN else actual_label
        if grace := service.get("stop_grace_period"):
            yield "stop_grace_period", "", _seconds(grace), self.pod.get("terminationGracePeriodSeconds")
        spec, deploy = self.workload.document["spec"], service.get("deploy", {})
        count = spec.get("replicas", spec.get("completions", 1))
        yield "deploy.replicas", "", deploy.get("replicas", service.get("scale", 1)), count
        for name, entry in service.get("depends_on", {}).items():
            within = {"started": "service_started", "ready": "service_healthy"}
            after = {**self.workload.after, **{other: within[state] for other, state in self.request.after.items()}}
            yield "depends_on", name, entry["condition"], after.get(naming.label(name))

    def value(self, entry: Document) -> str:
        if "value" in entry:
            return _expanded(entry["value"])
        reference = entry["valueFrom"]["secretKeyRef"]
        return base64.b64decode(self.objects["Secret", reference["name"]]["data"][reference["key"]]).decode()

    def security(self) -> Iterator[Value]:
        service, context = self.service, self.container.get("securityContext", {})
        shared = self.pod.get("securityContext", {})
        yield "privileged", "", service.get("privileged", False), context.get("privileged", False)
        yield "read_only", "", service.get("read_only", False), context.get("readOnlyRootFilesystem", False)
        for key in ("add", "drop"):
            expected = {name.upper().removeprefix("CAP_") for name in service.get(f"cap_{key}", ())}
            for_limits = {like_docker.capability_for(*entry) for entry in self.request.ulimits.items()} - expected
            yield f"cap_{key}", "", expected, set(context.get("capabilities", {}).get(key, ())) - for_limits
        user = re.sub("nobody|nogroup", "65534", service.get("user", "").replace("root", "0")).rstrip(":")
        ids = context.get("runAsUser", self.request.user), context.get("runAsGroup", self.request.group)
        yield "user", "", user, ":".join(map(str, ids)).rstrip(":")
        groups = {*map(str, shared.get("supplementalGroups", ())), *self.request.groups}
        yield "group_add", "", set(service.get("group_add", [])), groups
        for name, value in service.get("sysctls", {}).items():
            yield "sysctls", "", value, {s["name"]: s["value"] for s in shared.get("sysctls", ())}.get(name)
        for key, field in (("pid", "hostPID"), ("ipc", "hostIPC"), ("network_mode", "hostNetwork")):
            yield key, "", service.get(key) == "host", self.pod.get(field, False)

    def resources(self) -> Iterator[Value]:
        service = self.service
        cpus = service.get("cpus") or service.get("cpu_quota", 0) / service.get("cpu_period", 100_000)
        short = {"limits": (cpus, service.get("mem_limit")), "reservations": (0, service.get("mem_reservation"))}
        for key, field in (("limits", "limits"), ("reservations", "requests")):
            expected = service.get("deploy", {}).get("resources", {}).get(key, {})
            actual = self.container.get("resources", {}).get(field, {})
            milli = round(1000 * float(expected.get("cpus") or short[key][0]))
            yield f"{key}.cpus", "", milli, quantity.milli(actual.get("cpu"))
            memory = max(0, int(expected.get("memory") or short[key][1] or 0))
            yield f"{key}.memory", "", memory, quantity.whole(actual.get("memory"))

    def health(self) -> Iterator[Value]:
        check, probe = self.service.get("healthcheck", {}), self.container.get("readinessProbe")
        kind, *words = check.get("test") or ["NONE"]
        if check.get("disable") or kind == "NONE" or probe is None:
            yield "healthcheck", "", not check.get("disable") and kind != "NONE", probe is not None
            return
        command = words if kind == "CMD" else ["/bin/sh", "-c", *words]
        yield "healthcheck.test", "", command, list(map(_expanded, probe["exec"]["command"]))
        yield "healthcheck.interval", "", _seconds(check.get("interval", "30s")), probe["periodSeconds"]
        yield "healthcheck.timeout", "", _seconds(check.get("timeout", "30s")), probe["timeoutSeconds"]
        yield "healthcheck.retries", "", check.get("retries") or 3, probe["failureThreshold"]

    def services(self) -> Iterator[Document]:
        """The Services that select its pods."""
        labels = self.template["metadata"]["labels"].items()
        return (
            d for (kind, _), d in self.objects.items() if kind == "Service" and d["spec"]["selector"].items() <= labels
        )

    def network(self) -> Iterator[Value]:
        service = self.service
        actual = {
            (str(port["port"]) if spec["type"] != "NodePort" else "", port["targetPort"], port["protocol"].lower())
            for spec in (d["spec"] for d in self.services() if "type" in d["spec"])
            for port in spec["ports"]
        }
        on_host = (port for port in self.container.get("ports", ()) if "hostPort" in port)
        actual |= {(str(port["hostPort"]), port["containerPort"], port["protocol"].lower()) for port in on_host}
        expected = {
            (port.get("published", "").lstrip("0"), port["target"], port["protocol"].lower())
            for port in service.get("ports", ())
        }
        for port in expected | actual if not self.is_guest else ():
            yield "ports", str(port[1]), port in expected, port in actual
        hosts = {(name, entry["ip"]) for entry in self.pod.get("hostAliases", ()) for name in entry["hostnames"]}
        gateways = self.template["metadata"].get("annotations", {}).get(HOST_GATEWAY_NAMES, "")
        hosts |= {(name, "host-gateway") for name in gateways.lower().split(",")}
        for name, _, address in (entry.partition("=") for entry in service.get("extra_hosts", ())):
            yield "extra_hosts", name, True, (name.lower(), address.strip("[]")) in hosts
        dns = self.pod.get("dnsConfig", {})
        yield "dns", "", service.get("dns", []), dns.get("nameservers", [])
        yield "dns_search", "", service.get("dns_search", []), dns.get("searches", [])
        yield "dns_opt", "", service.get("dns_opt", []), [":".join(o.values()) for o in dns.get("options", ())]
        # The controller overwrites it.
        plain = self.pod.get("hostname") if self.workload.document["kind"] != "StatefulSet" else None
        yield "hostname", "", service.get("hostname"), self.pod.get("hostnameOverride", plain)

    def names(self) -> Iterator[Value]:
        """Each name that other containers can look up."""
        service, known = self.service, set()
        for metadata in (document["metadata"] for document in self.services()):
            known |= {metadata["name"], *metadata.get("annotations", {}).get(wellknown.DNS_NAMES, "").split(",")}
        aliases = (
            alias for entry in service.get("networks", {}).values() for alias in (entry or {}).get("aliases", ())
        )
        for name in filter(None, (self.name, service.get("container_name"), service.get("hostname"), *aliases)):
            yield "networks", name, "a DNS name", "a DNS name" if name.lower() in known else None

    def mounts(self) -> Iterator[Value]:
        service = self.service
        mounts = {mount["mountPath"]: mount for mount in self.container.get("volumeMounts", ())}
        volumes = {volume["name"]: volume for volume in self.pod.get("volumes", ())}
        for entry in service.get("volumes", ()):
            device = self.volumes.get(entry.get("source"), {}).get("driver_opts", {}).get("device", "")
            subject = entry["source"] if entry["type"] == "bind" else device or entry["target"]
            mount, subject = mounts.get(entry["target"]), os.path.normpath(subject)
            yield "volumes", subject, "mounted", mount and "mounted"
            if mount is not None:
                yield "volumes", subject, entry.get("read_only", False), mount.get("readOnly", False)
                if entry["type"] == "bind" and (content := self.content(mount, volumes[mount["name"]])) is not None:
                    yield "volumes", "its content", Path(entry["source"]).read_bytes(), content
        for path in (entry.partition(":")[0] for entry in service.get("tmpfs", ())):
            yield "tmpfs", path, True, (path.rstrip("/") or "/") in mounts
        if size := service.get("shm_size"):
            volume = volumes[mounts["/dev/shm"]["name"]]
            yield "shm_size", "", int(size), quantity.whole(volume.get("emptyDir", {}).get("sizeLimit"))
        for key, folder in (("secrets", "/run/secrets"), ("configs", "/")):
            for entry in service.get(key, ()):
                yield key, entry["source"], True, str(Path(folder, entry.get("target", entry["source"]))) in mounts

    def content(self, mount: Document, volume: Document) -> bytes | None:
        """What a mounted file holds; None for anything else."""
        if "subPath" not in mount or not {"secret", "configMap"} & volume.keys():
            return None
        if "secret" in volume:
            return base64.b64decode(self.objects["Secret", volume["secret"]["secretName"]]["data"][mount["subPath"]])
        document = self.objects["ConfigMap", volume["configMap"]["name"]]
        text = document.get("data", {}).get(mount["subPath"])
        return text.encode() if text is not None else base64.b64decode(document["binaryData"][mount["subPath"]])
