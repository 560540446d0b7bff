"""Converts a service's container: command, user, environment, limits and health check.

`conversion.py` calls `read` and then `read_pod_settings` for each service. Both take keys from the service's
`PodBuilder`, and fill in its container and pod spec. `pod.ask` records a setting that Kubernetes has no field for,
which the node reads from an annotation. `pod.note` and `pod.remark` tell the user of a difference from Compose, and
`pod.refuse` blocks a service that would run without one of its restrictions.
"""

from __future__ import annotations

import math
import re
from pathlib import Path

from cli.compose import naming
from cli.compose.convert.service import (
    autoheal,
    devices,
    gpus,
    hooks,
    lost_variables,
    name_servers,
    one_off,
    process_limits,
    variables,
)
from cli.compose.convert.service.placement import ARCHITECTURES
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load import extension, shell_words
from cli.compose.load.fields import Fields, describe_value, quantity, text_of
from cli.compose.load.interpolation import describe_incomplete, env_file, incomplete_entries, value_of
from cli.compose.notes import Blocker
from kybern import linux
from kybern.api.helpers import sysctls
from kybern.api.records.compose import docker_extras
from kybern.api.records.compose.docker_extras import ContainerExtras
from kybern.api.records.compose.like_docker import HealthOptions
from kybern.api.syntax import names
from kybern.api.wellknown import LABEL_ARCH, LABEL_OS
from kybern.document import Document

_PULL_POLICIES = {"always": "Always", "never": "Never", "missing": "IfNotPresent", "if_not_present": "IfNotPresent",
         "build": "IfNotPresent", "daily": "Always", "weekly": "Always", "refresh": "Always"}  # fmt: skip
# The values of `runtime` that isolate no more than a node's default runtime, and so need no RuntimeClass.
_PLAIN_RUNTIMES = ("", "runc", "crun", "nvidia", "io.containerd.runc.v2")
_DEFAULT_HEALTH = {"interval": 30.0, "timeout": 30.0}
_DEFAULT_GRACE_SECONDS = 10
_DEFAULT_PERIOD = 100_000.0
_MAX_HOSTNAME = 64


def read(pod: PodBuilder) -> None:
    """Read the container's fields and the pod-level security settings."""
    fields, container = pod.fields, pod.container
    for key, field in (("entrypoint", "command"), ("command", "args")):
        argv = _argv(pod, key)
        if argv is not None:
            container[field] = variables.hide_words(pod, key, argv)
    if container.get("command") == []:
        # `entrypoint: []` clears the image's entrypoint, but an empty `command` in Kubernetes keeps it. So the
        # arguments become the command.
        container["command"] = container.pop("args", [])
        if not container["command"]:
            pod.note("entrypoint", "without `command:`, an empty entrypoint is the image's")
    elif container.get("args") == [] and "command" not in container:
        pod.note("command", "an empty command is the image's; set `entrypoint:` to run without it")
    _environment(pod)
    if (folder := hooks.working_dir(pod, fields, "working_dir")) is not None:
        container["workingDir"] = folder
    for key, field in (("stdin_open", "stdin"), ("tty", "tty")):
        if fields.flag(key):
            container[field] = True
    policy = fields.text("pull_policy") or "missing"
    pull_policy = _PULL_POLICIES.get(policy, "Always" if policy.startswith("every_") else None)
    if pull_policy is None:
        raise ComposeError(f"{fields.path}.pull_policy must be one of {', '.join(_PULL_POLICIES)}, not {policy!r}")
    container["imagePullPolicy"] = pull_policy
    _security(pod)
    process_limits.read(pod)
    devices.read(pod)
    _resources(pod)
    _readiness_probe(pod)
    autoheal.read(pod)
    _lifecycle(pod)


def _argv(pod: PodBuilder, key: str, fields: Fields | None = None) -> list[str] | None:
    fields = fields or pod.fields
    value = fields.take(key)
    if value is None:
        return None
    if isinstance(value, list):
        return [text_of(word) for word in value]
    if isinstance(value, dict):
        raise fields.wrong(key, value, "a string or a list of strings")
    try:
        words, rest = shell_words.split(text_of(value))
    except ValueError as error:
        raise ComposeError(f"{fields.path}.{key}: {describe_value(value)}: {error}") from None
    if rest:
        pod.remark(key, f"it ends before {rest[0]!r}, as in Compose: no shell runs it; write sh -c '...'")
    return words


def _lifecycle(pod: PodBuilder) -> None:
    """Read the hooks and the stop signal."""
    lifecycle = hooks.read(pod, lambda entry: _argv(pod, "command", entry))
    if text := pod.fields.text("stop_signal"):
        by_number = {str(number): name for number, name in linux.SIGNALS.items()}
        name = by_number.get(text) or f"SIG{text.upper().removeprefix('SIG')}"
        if name in by_number.values() or re.fullmatch(r"SIGRTMIN(\+([1-9]|1[0-5]))?", name):
            lifecycle["stopSignal"] = name
            # Kubernetes accepts `stopSignal` only in a pod that sets `os`.
            pod.spec["os"] = {"name": "linux"}
        else:
            pod.note("stop_signal", f"{text} is not a known signal; the image's STOPSIGNAL applies")
    if lifecycle:
        pod.container["lifecycle"] = lifecycle


def _environment(pod: PodBuilder) -> None:
    fields = pod.fields
    outer = pod.building.project.variables
    values: dict[str, str | None] = {}
    own = fields.pairs("environment")
    gaps = dict(pod.building.project.gaps)
    noted = incomplete_entries(gaps)
    for entry in fields.sections("env_file"):
        path = Path(entry.text("path") or "")
        required = "required" not in entry or entry.flag("required")
        if path.is_file():
            known = {k: v for part in (values, own, outer) for k, v in part.items() if v is not None}
            values |= env_file(path, known, gaps, raw=entry.text("format") == "raw")
        elif required:
            pod.note("env_file", Blocker(f"{path} does not exist. Get the file, or give it `required: false`"))
    for incomplete in incomplete_entries(gaps):
        if incomplete not in noted:
            pod.note("env_file", describe_incomplete(incomplete))
    values |= own
    filled = {n: value_of(outer, n) if v is None else v for n, v in values.items()}
    lost_variables.check_environment(pod, filled, gaps)
    for name, value in filled.items():
        if value is not None and names.environment(name):
            pod.note("environment", f"{name!r} is not a valid variable name")
        elif value is not None:
            pod.variables[name] = value


def _security(pod: PodBuilder) -> None:
    fields = pod.fields
    context: Document = {}
    if fields.flag("privileged"):
        context["privileged"] = True
    if fields.flag("read_only"):
        context["readOnlyRootFilesystem"] = True
    capabilities = {
        field: [c.upper().removeprefix("CAP_") for c in capability_names]
        for key, field in (("cap_add", "add"), ("cap_drop", "drop"))
        if (capability_names := fields.texts(key))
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
        pod.ask(groups=tuple(g for g in groups if not g.isdecimal()))
        if ids:
            pod.spec.setdefault("securityContext", {})["supplementalGroups"] = ids
    if sysctl := fields.pairs("sysctls"):
        entries = [{"name": name, "value": value or ""} for name, value in sysctl.items()]
        pod.spec.setdefault("securityContext", {})["sysctls"] = entries
        if of_host := [name for name in sysctl if not sysctls.namespace_of(name)]:
            pod.note(
                "sysctls", Blocker(f"{', '.join(of_host)}: a container cannot have its own; set it on the servers")
            )
    _isolation(pod)


def _isolation(pod: PodBuilder) -> None:
    if (mode := pod.fields.text("userns_mode")) and mode != "host":
        pod.refuse("userns_mode", f"{mode}: remove it, and set `hostUsers: false` in the manifest")
    runtime = pod.fields.text("runtime") or ""
    if runtime in _PLAIN_RUNTIMES:
        pod.fields.put("runtime", runtime)
    else:
        pod.spec["runtimeClassName"] = naming.label(runtime)
        pod.note("runtime", f"it runs only if the cluster has the RuntimeClass {naming.label(runtime)}")


def _security_option(pod: PodBuilder, context: Document, option: str) -> None:
    name, _, value = option.replace("=", ":", 1).partition(":")
    if name == "no-new-privileges":
        context["allowPrivilegeEscalation"] = value == "false"
    elif name in ("seccomp", "apparmor") and value == "unconfined":
        context["seccompProfile" if name == "seccomp" else "appArmorProfile"] = {"type": "Unconfined"}
    elif (name, value) in (("seccomp", "builtin"), ("apparmor", "docker-default")):
        context["seccompProfile" if name == "seccomp" else "appArmorProfile"] = {"type": "RuntimeDefault"}
    elif name == "apparmor" and value:
        context["appArmorProfile"] = {"type": "Localhost", "localhostProfile": value}
        pod.note("security_opt", f"{option}: it runs only on nodes that have loaded this profile")
    elif (name, value) in (("label", "disable"), ("systempaths", "unconfined")):
        pod.note("security_opt", f"{option}: the runtime's default applies")
    elif name == "label":
        pod.refuse("security_opt", f"{option}: remove it, and set seLinuxOptions in the manifest")
    else:
        pod.refuse("security_opt", f"{option}: remove it, put the profile on the nodes, and name it in the manifest")


def _user(pod: PodBuilder) -> None:
    if not (user := pod.fields.text("user")):
        return
    pod.request = one_off.run_as(pod.container, pod.request, user)
    # Stored (0.6.0): it gave a numeric user an `fsGroup`, through which alone the service may reach its volumes.
    if "runAsUser" in (context := pod.container["securityContext"]) and _has_had_fs_group(pod):
        pod.spec.setdefault("securityContext", {})["fsGroup"] = context.get("runAsGroup", context["runAsUser"])


def _has_had_fs_group(pod: PodBuilder) -> bool:
    settings = pod.building.settings
    names = {pod.label, *(old for old, new in settings.mounted.renamed.items() if new == pod.label)}
    earlier = (*settings.applied.values(), *settings.last_manifests.values(), *settings.parents_workloads)
    specs = (each["spec"]["template"]["spec"] for each in earlier if "template" in each.get("spec", ()))
    grouped = (spec for spec in specs if "fsGroup" in spec.get("securityContext", ()))
    return any(container["name"] in names for spec in grouped for container in spec["containers"])


def _resources(pod: PodBuilder) -> None:
    fields = pod.fields
    limits: dict[str, str] = {}
    requests: dict[str, str] = {}
    # To Docker, -1 is no limit.
    if (written := fields.take("cpu_quota")) not in (-1, "-1"):
        fields.put("cpu_quota", written)
    cpus, quota, period = fields.number("cpus"), fields.number("cpu_quota"), fields.number("cpu_period")
    if not cpus and quota:
        cpus = quota / (period or _DEFAULT_PERIOD)
    _amounts(limits, cpus, fields.size("mem_limit"))
    _amounts(requests, None, fields.size("mem_reservation"))
    pod.extras = ContainerExtras(_matching(pod, "cpuset", docker_extras.CPUSET, "numbers of processors such as 0-2,5"))
    if fields.take("cpu_shares") is not None:
        pod.note("cpu_shares", "request CPU with `deploy.resources.reservations.cpus`")
    deploy = fields.section("deploy")
    resources = deploy.section("resources")
    reserved: list[Fields] = []
    for key, target in (("limits", limits), ("reservations", requests)):
        part = resources.section(key)
        _amounts(target, part.number("cpus"), part.size("memory"))
        if key == "limits":
            process_limits.read_pids(pod, part, "pids")
        elif part.take("pids"):
            pod.note("deploy.resources.reservations.pids", "processes cannot be reserved")
        reserved += part.sections("devices")
        text = "name the device plugin's resource in the manifest, such as example.com/device: 1"
        pod.building.notes.leftovers(pod.service, part, {"generic_resources": text}, f"deploy.resources.{key}.")
    pod.building.notes.leftovers(pod.service, resources, {}, "deploy.resources.")
    # Put the unread keys of `deploy` back, for `workload.py` and `placement.py`.
    fields.put("deploy", deploy.left())
    if limits:
        # Kubernetes defaults requests to limits; in Compose a limit reserves nothing.
        requests = {**dict.fromkeys(limits, "0"), **requests}
    extended = gpus.read(pod, reserved)
    requirements = {"limits": limits | extended, "requests": requests | extended}
    if any(requirements.values()):
        pod.container["resources"] = {k: v for k, v in requirements.items() if v}


def _matching(pod: PodBuilder, key: str, pattern: str, expected: str) -> str:
    if (text := pod.fields.text(key) or "") and not re.fullmatch(pattern, text):
        raise pod.fields.wrong(key, text, expected)
    return text


def _amounts(target: dict[str, str], cpus: float | None, memory: int | None) -> None:
    if cpus:
        target["cpu"] = f"{max(round(cpus * 1000), 1)}m"
    if memory:
        target["memory"] = quantity(memory)


def _readiness_probe(pod: PodBuilder) -> None:
    """Convert the health check to a readiness probe. As in `docker compose`, failures cause no restart."""
    check = pod.fields.section("healthcheck")
    test = check.take("test")
    times = {key: check.duration(key) for key in ("interval", "timeout", "start_period", "start_interval")}
    retries = check.whole("retries")
    disabled = check.flag("disable")
    pod.building.notes.leftovers(pod.service, check, {}, "healthcheck.")
    argv = [text_of(word) for word in test] if isinstance(test, list) else ["CMD-SHELL", text_of(test)]
    if disabled or test == "NONE" or argv[:1] == ["NONE"]:
        if any(times.values()) or retries or (test and test != ["NONE"]):
            pod.remark("healthcheck", "it is disabled")
        pod.ask(health=HealthOptions(disabled=True))
        return
    if times["start_period"] and not extension.of_service(pod.building.project, pod.service).flag("autoheal"):
        pod.remark("healthcheck.start_period", "the service may take any time to become healthy")
    if times["start_period"]:
        pod.annotations[naming.START_PERIOD] = str(math.ceil(times["start_period"]))
    if times["start_interval"]:
        pod.remark("healthcheck.start_interval", "a new container is checked every 1 to 5 s until it is healthy")
    if test in (None, [], ""):
        period, timeout = (math.ceil(times[key] or 0) for key in ("interval", "timeout"))
        if period or timeout or retries:
            pod.ask(health=HealthOptions(interval=period, timeout=timeout, retries=retries or 0))
        return
    if argv[0] not in ("CMD", "CMD-SHELL") or len(argv) < 2:
        raise ComposeError(f"{check.path}.test must begin with CMD, CMD-SHELL or NONE, and say what to run")
    command = argv[1:] if argv[0] == "CMD" else ["/bin/sh", "-c", *argv[1:]]
    if pod.building.project.has_variables("healthcheck", test):
        command = variables.hide_command(pod, "healthcheck", command)
    interval = times["interval"] or _DEFAULT_HEALTH["interval"]
    pod.container["readinessProbe"] = {
        "exec": {"command": [variables.escape_expansion(word) for word in command]},
        "periodSeconds": max(math.ceil(interval), 1),
        "timeoutSeconds": max(math.ceil(times["timeout"] or _DEFAULT_HEALTH["timeout"]), 1),
        "failureThreshold": max(retries or 3, 1),
    }


def lacks_health_check(pod: PodBuilder) -> bool:
    """Return whether neither the file nor the image gives a service a health check. False if the image is unknown."""
    if "readinessProbe" in pod.container:
        return False
    return pod.request.health.disabled or (pod.image is not None and not pod.image.has_health_check)


def read_pod_settings(pod: PodBuilder) -> None:
    """Read container settings that are pod-level in Kubernetes: names, DNS, namespaces and termination."""
    fields, spec = pod.fields, pod.spec
    _hosts(pod)
    _logging(pod)
    grace = fields.duration("stop_grace_period")
    spec["terminationGracePeriodSeconds"] = _DEFAULT_GRACE_SECONDS if grace is None else max(math.ceil(grace), 1)
    for key, field in (("pid", "hostPID"), ("ipc", "hostIPC")):
        value = fields.text(key)
        if value == "host":
            spec[field] = True
        elif value not in (None, "", "private", "shareable"):
            pod.note(key, f"{value}: containers that share it must be in one pod")
    if fields.flag("init"):
        if "hostPID" in spec:
            pod.remark("init", "the host's init process takes its place")
        else:
            pod.has_init = True
            # A fallback for nodes that cannot add an init process: the sandbox is then process 1, and reaps orphans.
            spec["shareProcessNamespace"] = True
    if platform := fields.text("platform"):
        system, _, machine = platform.partition("/")
        system, machine = (system, machine.partition("/")[0]) if machine or system == "linux" else ("", system)
        selector = {LABEL_OS: system, LABEL_ARCH: ARCHITECTURES.get(machine, machine)}
        spec.setdefault("nodeSelector", {}).update({k: v for k, v in selector.items() if v})
    for path in fields.texts("label_file"):
        labels = {name: value for name, value in env_file(Path(path), {}).items() if value is not None}
        pod.annotations |= pod.annotations_of("labels", labels)
    for key in ("labels", "annotations"):
        pod.annotations |= pod.annotations_of("labels", fields.pairs(key))


def _logging(pod: PodBuilder) -> None:
    logging = pod.fields.section("logging")
    text = "servers keep the logs, and `kybern compose logs` shows them; collectors read /var/log/pods"
    if (driver := logging.text("driver") or "local") not in ("local", "json-file", "journald"):
        pod.note("logging", f"{driver}: {text}")
    elif driver == "journald":
        pod.remark("logging", f"{driver}: {text}")
    elif logging.take("options"):
        pod.remark("logging.options", "nodes keep three files of 10 MiB for each container")


def _hosts(pod: PodBuilder) -> None:
    """Read the hostname and name resolution settings."""
    fields, spec = pod.fields, pod.spec
    _hostname(pod)
    hosts: dict[str, list[str]] = {}
    for name, _, written in (entry.partition("=") for entry in fields.texts("extra_hosts")):
        if names.ip_address(address := written.strip("[]")):
            text = f"{name}: {address or 'without address'} is not an IP address; use a host's address"
            pod.note("extra_hosts", text)
        elif names.subdomain(name.lower()):
            pod.note("extra_hosts", f"{name} is not a valid host name")
        else:
            hosts.setdefault(address, []).append(name.lower())
    if hosts:
        spec["hostAliases"] = [{"ip": ip, "hostnames": hostnames} for ip, hostnames in hosts.items()]
    name_servers.read(pod)


def _hostname(pod: PodBuilder) -> None:
    pod.domainname = _matching(pod, "domainname", docker_extras.DOMAINNAME, "a name such as example.org")
    host = pod.fields.text("hostname")
    if not host:
        return
    name = host.lower()
    if pod.building.project.services[pod.service].get("network_mode") == "host":
        pod.note("hostname", "on the host's network it has the node's name")
    elif names.subdomain(name) or len(name) > _MAX_HOSTNAME or names.label(name.partition(".")[0]):
        pod.note("hostname", f"{host!r} is not a valid hostname; the pod's name is used")
    else:
        pod.spec |= {"hostname": name.partition(".")[0], **({"hostnameOverride": name} if "." in name else {})}
        if name != host:
            pod.remark("hostname", f"it is {name}, in lower case")
