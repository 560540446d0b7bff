"""Converts a service's container: command, user, environment, limits and health check."""

from __future__ import annotations

import math
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kybern.api import names
from kybern.compose.contents import content_object
from kybern.compose.errors import ComposeError
from kybern.compose.fields import Fields, quantity, said
from kybern.compose.pods import Pod
from kybern.compose.text import Document
from kybern.compose.variables import env_file

# Variables that hold secrets. NAME_FILE is only a path, so it is excluded.
_SECRET = re.compile(
    r"(PASS(WORD|WD|PHRASE)?|SECRET|TOKEN|CREDENTIALS?|(API|ACCESS|PRIVATE|SECRET)_?KEY)(?!.*_FILE$)", re.I
)
_PULL = {"always": "Always", "never": "Never", "missing": "IfNotPresent", "if_not_present": "IfNotPresent",
         "build": "IfNotPresent", "daily": "Always", "weekly": "Always"}  # fmt: skip
_DEFAULT_HEALTH = {"interval": 30.0, "timeout": 30.0}
_DEFAULT_PERIOD = 100_000.0


def read(pod: Pod) -> None:
    """Read the container's fields and the pod-level security settings."""
    fields, container = pod.fields, pod.container
    for key, field in (("entrypoint", "command"), ("command", "args")):
        words = _words(fields, key)
        if words is not None:
            container[field] = [_literal(word) for word in words]
    _environment(pod)
    if (folder := fields.text("working_dir")) is not None:
        container["workingDir"] = folder
    for key, field in (("stdin_open", "stdin"), ("tty", "tty")):
        if fields.flag(key):
            container[field] = True
    if (policy := fields.text("pull_policy")) is not None:
        known = _PULL.get(policy, "Always" if policy.startswith("every_") else None)
        if known is None:
            raise ComposeError(f"{fields.path}.pull_policy must be one of {', '.join(_PULL)}, not {policy!r}")
        container["imagePullPolicy"] = known
    _security(pod)
    _resources(pod)
    _health(pod)


def _words(fields: Fields, key: str) -> list[str] | None:
    value = fields.take(key)
    if value is None:
        return None
    if isinstance(value, list):
        return [str(word) for word in value]
    if isinstance(value, dict):
        raise fields.wrong(key, value, "a string or a list of strings")
    try:
        return shlex.split(str(value))
    except ValueError as error:
        raise ComposeError(f"{fields.path}.{key}: {said(value)}: {str(error).lower()}") from None


def _literal(text: str) -> str:
    """Escape text against Kubernetes' expansion of `$(NAME)` and `$$`."""
    return text.replace("$", "$$") if "$$" in text or "$(" in text else text


def _environment(pod: Pod) -> None:
    fields = pod.fields
    variables = pod.building.project.variables
    values: dict[str, str | None] = {}
    for entry in fields.sections("env_file"):
        path = Path(entry.text("path") or "")
        required = "required" not in entry or entry.flag("required")
        if path.is_file():
            values |= env_file(path, variables, raw=entry.text("format") == "raw")
        elif required:
            pod.note("env_file", f"{path} does not exist, so its variables are missing")
    values |= fields.pairs("environment")
    filled = {n: variables.get(n) if v is None else v for n, v in values.items()}
    secret: dict[str, str] = {}
    result: list[Document] = []
    for name, value in filled.items():
        if value is None:
            continue
        if names.environment(name):
            pod.note("environment", f"{name!r} is not a valid variable name")
        elif _SECRET.search(name) and value and not names.config_key(name):
            secret[name] = value
            reference = {"name": f"{pod.label}-environment", "key": name}
            result.append({"name": name, "valueFrom": {"secretKeyRef": reference}})
        else:
            result.append({"name": name, "value": _literal(value)})
    if result:
        pod.container["env"] = result
    if secret:
        pod.depend(secret)
        contents = {name: value.encode() for name, value in secret.items()}
        pod.building.keep(content_object("Secret", f"{pod.label}-environment", contents))


def _security(pod: Pod) -> None:
    fields = pod.fields
    context: Document = {}
    if fields.flag("privileged"):
        context["privileged"] = True
    if fields.flag("read_only"):
        context["readOnlyRootFilesystem"] = True
    capabilities = {
        field: [c.upper().removeprefix("CAP_") for c in found]
        for key, field in (("cap_add", "add"), ("cap_drop", "drop"))
        if (found := fields.texts(key))
    }
    if capabilities:
        context["capabilities"] = capabilities
    for option in fields.texts("security_opt"):
        _security_option(pod, context, option)
    if context:
        pod.container["securityContext"] = context
    _user(pod)
    if groups := fields.texts("group_add"):
        ids = [int(g) for g in groups if g.isdecimal()]
        if len(ids) < len(groups):
            pod.note("group_add", "use numeric group IDs: names are only known inside the image")
        if ids:
            pod.spec.setdefault("securityContext", {})["supplementalGroups"] = ids
    if sysctl := fields.pairs("sysctls"):
        sysctls = [{"name": name, "value": value or ""} for name, value in sysctl.items()]
        pod.spec.setdefault("securityContext", {})["sysctls"] = sysctls


def _security_option(pod: Pod, context: Document, option: str) -> None:
    name, _, value = option.replace("=", ":", 1).partition(":")
    if name == "no-new-privileges":
        context["allowPrivilegeEscalation"] = value == "false"
    elif name in ("seccomp", "apparmor") and value == "unconfined":
        context["seccompProfile" if name == "seccomp" else "appArmorProfile"] = {"type": "Unconfined"}
    elif name == "label":
        pod.note("security_opt", f"{option}: set seLinuxOptions in the manifest")
    else:
        pod.note("security_opt", f"{option}: put the profile on the nodes, and name it in the manifest")


def _user(pod: Pod) -> None:
    user = pod.fields.text("user")
    if not user:
        return
    name, _, group = user.partition(":")
    context: Document = {}
    if name.isdecimal():
        context["runAsUser"] = int(name)
        # Docker makes the image's user the owner of a new volume.
        pod.spec.setdefault("securityContext", {})["fsGroup"] = int(group) if group.isdecimal() else int(name)
    if group.isdecimal():
        context["runAsGroup"] = int(group)
    if not name.isdecimal() or (group and not group.isdecimal()):
        pod.note("user", f"{user}: use the numeric ID (`id -u {name}` in the image); the image's user applies")
    if context:
        pod.container.setdefault("securityContext", {}).update(context)


def _resources(pod: Pod) -> None:
    fields = pod.fields
    limits: dict[str, str] = {}
    requests: dict[str, str] = {}
    cpus, quota, period = fields.number("cpus"), fields.number("cpu_quota"), fields.number("cpu_period")
    if not cpus and quota:
        cpus = quota / (period or _DEFAULT_PERIOD)
    _amounts(limits, cpus, fields.size("mem_limit"))
    _amounts(requests, None, fields.size("mem_reservation"))
    if fields.take("cpu_shares") is not None:
        pod.note("cpu_shares", "request CPU with `deploy.resources.reservations.cpus`")
    fields.take("pids_limit")
    deploy = fields.section("deploy")
    resources = deploy.section("resources")
    for key, target in (("limits", limits), ("reservations", requests)):
        part = resources.section(key)
        _amounts(target, part.number("cpus"), part.size("memory"))
        part.take("pids")
        for name in ("devices", "generic_resources"):
            if part.take(name):
                text = "name the device plugin's resource in the manifest, such as nvidia.com/gpu: 1"
                pod.note(f"deploy.resources.{key}.{name}", text)
        pod.building.notes.leftovers(pod.service, part, {}, f"deploy.resources.{key}.")
    # The placement code reads the rest.
    fields.put("deploy", deploy.left())
    if limits:
        # Kubernetes defaults requests to limits; in Compose a limit reserves nothing.
        requests = {**dict.fromkeys(limits, "0"), **requests}
    found = {"limits": limits, "requests": requests}
    if limits or requests:
        pod.container["resources"] = {k: v for k, v in found.items() if v}


def _amounts(target: dict[str, str], cpus: float | None, memory: int | None) -> None:
    if cpus:
        target["cpu"] = f"{max(round(cpus * 1000), 1)}m"
    if memory:
        target["memory"] = quantity(memory)


def _health(pod: Pod) -> None:
    """Convert the health check to a readiness probe. As in `docker compose`, failures cause no restart."""
    check = pod.fields.section("healthcheck")
    test = check.take("test")
    times = {key: check.duration(key) for key in ("interval", "timeout", "start_period", "start_interval")}
    retries = check.whole("retries")
    disabled = check.flag("disable")
    pod.building.notes.leftovers(pod.service, check, {}, "healthcheck.")
    if disabled or test in (None, [], "", ["NONE"], "NONE"):
        return
    words = [str(w) for w in test] if isinstance(test, list) else ["CMD-SHELL", str(test)]
    if words[0] not in ("CMD", "CMD-SHELL") or len(words) < 2:
        raise ComposeError(f"{check.path}.test must begin with CMD, CMD-SHELL or NONE, and say what to run")
    command = words[1:] if words[0] == "CMD" else ["/bin/sh", "-c", " ".join(words[1:])]
    interval = times["interval"] or _DEFAULT_HEALTH["interval"]
    if times["start_period"] and times["start_interval"]:
        interval = min(interval, times["start_interval"])
    pod.container["readinessProbe"] = {
        "exec": {"command": command},
        "periodSeconds": max(math.ceil(interval), 1),
        "timeoutSeconds": max(math.ceil(times["timeout"] or _DEFAULT_HEALTH["timeout"]), 1),
        "failureThreshold": max(retries or 3, 1),
    }


def surroundings(pod: Pod) -> None:
    """Read container settings that are pod-level in Kubernetes: names, DNS, namespaces and termination."""
    fields, spec = pod.fields, pod.spec
    _hosts(pod)
    if (driver := fields.section("logging").text("driver") or "local") not in ("local", "json-file", "journald"):
        text = "nodes keep the logs, and `kubectl logs` shows them; collectors read /var/log/pods"
        pod.note("logging", f"{driver}: {text}")
    if (grace := fields.duration("stop_grace_period")) is not None:
        spec["terminationGracePeriodSeconds"] = max(math.ceil(grace), 1)
    if (signal := fields.text("stop_signal")) and signal not in ("SIGTERM", "TERM", "15"):
        pod.note("stop_signal", f"{signal}: set STOPSIGNAL {signal} in the image; otherwise pods get SIGTERM")
    for key, field in (("pid", "hostPID"), ("ipc", "hostIPC")):
        value = fields.text(key)
        if value == "host":
            spec[field] = True
        elif value not in (None, "", "private", "shareable"):
            pod.note(key, f"{value}: containers that share it must be in one pod")
    if platform := fields.text("platform"):
        system, _, machine = platform.partition("/")
        selector = {"kubernetes.io/os": system, "kubernetes.io/arch": machine.partition("/")[0]}
        spec.setdefault("nodeSelector", {}).update({k: v for k, v in selector.items() if v})
    _labels(pod, fields.pairs("labels"))
    _labels(pod, fields.pairs("annotations"))


def _hosts(pod: Pod) -> None:
    """Read the hostname and name resolution settings."""
    fields, spec = pod.fields, pod.spec
    if host := fields.text("hostname"):
        first = host.partition(".")[0].lower()
        if names.label(first):
            pod.note("hostname", f"{host!r} is not a valid hostname; the pod's name is used")
        else:
            spec["hostname"] = first
    fields.take("domainname")
    hosts: dict[str, list[str]] = {}
    for name, address in fields.pairs("extra_hosts").items():
        if address is None or names.ip_address(address.strip("[]")):
            pod.note(
                "extra_hosts", f"{name}: {address or 'without address'} is not an IP address; use a host's address"
            )
        else:
            hosts.setdefault(address.strip("[]"), []).append(name)
    if hosts:
        spec["hostAliases"] = [{"ip": ip, "hostnames": found} for ip, found in hosts.items()]
    options = [dict(zip(("name", "value"), o.split(":", 1), strict=False)) for o in fields.texts("dns_opt")]
    said = {"nameservers": fields.texts("dns"), "searches": fields.texts("dns_search"), "options": options}
    if dns := {key: value for key, value in said.items() if value}:
        spec["dnsConfig"] = dns


def _labels(pod: Pod, found: Mapping[str, Any]) -> None:
    """Compose's labels hold any text, as annotations do."""
    wrong = [name for name in found if names.qualified(name.lower())]
    if wrong:
        pod.note("labels", f"{', '.join(wrong[:5])}: not a valid annotation name")
    pod.annotations |= {name: value or "" for name, value in found.items() if name not in wrong}
