"""Answers the questions of a stranger, a removed user, another tenant and a visitor.

It uses none of the product's code. It reads the stored documents as the proxy and the nodes would. A service is
known by its *role*, the name of its image, which stays the same through a rename.
"""

import base64
import itertools
from collections import defaultdict
from typing import NamedTuple

from tests.property.master.promises.files import DB_PORT, PAGES, PLAIN_PORT, REMOVED_USER, TASKS

_NGINX = "nginx.ingress.kubernetes.io/"
_MOVED_PORTS = "kybern.io/moved-ports"
RESERVED = "kybern.io/reserved-hosts"
POD_SECURITY = "pod-security.kubernetes.io/enforce"


class Access(NamedTuple):
    """Somebody can get a page of a service, or anything of it."""

    who: str
    role: str
    page: str = "anything"


class Release(NamedTuple):
    """What a container starts with."""

    tag: str
    code: str
    variables: dict[str, str]


def role_of(pod_spec):
    return pod_spec["containers"][0]["image"].partition(":")[0]


def _selects(selector, labels):
    return selector.items() <= labels.items()


def is_ready(pod):
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod.get("status", {}).get("conditions", ()))


def _target_port(service, port, pod_spec):
    """The port of a pod to which a Service's port leads. It is None for a pod that lacks a port of that name."""
    target = port.get("targetPort") or port["port"]
    declared = [each for container in pod_spec["containers"] for each in container.get("ports", ())]
    if isinstance(target, str):
        return next((each["containerPort"] for each in declared if each.get("name") == target), None)
    # The annotation has groups such as `8080=3000`. A pod that declares only another port of the group gets that one.
    numbers = [each["containerPort"] for each in declared]
    groups = (group.split("=") for group in service["metadata"].get("annotations", {}).get(_MOVED_PORTS, "").split(","))
    others = [int(word) for group in groups if str(target) in group for word in group]
    return next((number for number in (target, *others) if number in numbers), target)


def _service_port(service, reference):
    """The port of a Service that an Ingress names by its number or its name."""
    key, value = ("name", reference["name"]) if reference.get("name") else ("port", reference["number"])
    return next((port for port in service["spec"].get("ports", ()) if port.get(key) == value), None)


class View:
    """One namespace among the documents of one state of the store."""

    def __init__(self, documents, namespace):
        self.namespace = namespace
        self._by_kind = defaultdict(list)
        for one in documents:
            if (
                "deletionTimestamp" not in (metadata := one["metadata"])
                and metadata.get("namespace", namespace) == namespace
            ):
                self._by_kind[one["kind"]].append(one)
        self._namespaces = {one["metadata"]["name"]: one["metadata"] for one in self.all("Namespace")}
        # By role.
        every = {role_of(one["spec"]["template"]["spec"]): one for one in self.all("Deployment", "StatefulSet", "Job")}
        self.workloads = {role: one for role, one in every.items() if role not in TASKS}
        self.tasks = {role: one for role, one in every.items() if role in TASKS}

    def all(self, *kinds):
        return [one for kind in kinds for one in self._by_kind[kind]]

    def get(self, kind, name):
        return next((one for one in self.all(kind) if one["metadata"]["name"] == name), None)

    @property
    def rules(self):
        """What an administrator has given the namespace."""
        metadata = self._namespaces.get(self.namespace, {})
        return {*(metadata.get("annotations") or ()), *(metadata.get("labels") or ())} & {RESERVED, POD_SECURITY}

    def pods(self, role):
        return [pod for pod in self.all("Pod") if role_of(pod["spec"]) == role]

    def ready_pods(self, role):
        return list(filter(is_ready, self.pods(role)))

    @property
    def numbers(self):
        """How many containers each role is to have."""
        return {role: one["spec"]["replicas"] for role, one in self.workloads.items()}

    def is_well(self, role):
        """Whether a service has all its pods, and they are ready."""
        return 0 < self.numbers.get(role, 0) == len(self.ready_pods(role)) == len(self.pods(role))

    def works(self):
        return bool(self.workloads) and all(map(self.is_well, self.workloads))

    def release(self, pod_spec):
        copies = (each["configMap"]["name"] for each in pod_spec.get("volumes", ()) if "configMap" in each)
        code = "".join(text for name in copies for text in (self.get("ConfigMap", name) or {}).get("data", {}).values())
        return Release(pod_spec["containers"][0]["image"].partition(":")[2], code, self.variables(pod_spec))

    def releases(self):
        """By role, what the next container of each service or task gets."""
        every = self.workloads | self.tasks
        return {role: self.release(one["spec"]["template"]["spec"]) for role, one in every.items()}

    def can_start(self, pod_spec):
        """Whether the variables and files that a pod refers to exist."""
        sources = (each.get("valueFrom", {}).get("secretKeyRef") for each in pod_spec["containers"][0].get("env", ()))
        copies = (each["configMap"]["name"] for each in pod_spec.get("volumes", ()) if "configMap" in each)
        return all(self.get("ConfigMap", name) for name in copies) and all(
            each["key"] in (self.get("Secret", each["name"]) or {}).get("data", {}) for each in filter(None, sources)
        )

    def listening_port(self, pod_spec):
        """A running container keeps the `PORT` that it has started with, and its pod declares that one."""
        if role_of(pod_spec) == "db":
            return DB_PORT
        return pod_spec["containers"][0]["ports"][0]["containerPort"] if role_of(pod_spec) == "web" else PLAIN_PORT

    def variables(self, pod_spec):
        """What a container would get if it started now."""
        values = {}
        for entry in pod_spec["containers"][0].get("env", ()):
            values[entry["name"]] = entry.get("value", "")
            if source := entry.get("valueFrom", {}).get("secretKeyRef"):
                values[entry["name"]] = self._secret(source["name"], source["key"])
        return values

    def _secret(self, name, key):
        return base64.b64decode((self.get("Secret", name) or {}).get("data", {}).get(key, "")).decode()

    def _roles_behind(self, service):
        templates = {role: one["spec"]["template"] for role, one in self.workloads.items()}
        selector = service["spec"].get("selector") if service else None
        return [role for role, each in templates.items() if selector and _selects(selector, each["metadata"]["labels"])]

    def _roles_of(self, ingress):
        names = (
            path["backend"]["service"]["name"] for rule in ingress["spec"]["rules"] for path in rule["http"]["paths"]
        )
        return {role for name in names for role in self._roles_behind(self.get("Service", name))}

    # --- requests

    @property
    def hosts(self):
        return sorted({rule["host"] for ingress in self.all("Ingress") for rule in ingress["spec"]["rules"]})

    def route(self, host, page):
        """The Ingress that gets a request, and its backend."""
        owners = [
            n
            for n, each in self._namespaces.items()
            if host in (each.get("annotations") or {}).get(RESERVED, "").split(",")
        ]
        if owners and self.namespace not in owners:
            return None
        matches = [
            (len(path["path"]), ingress, path["backend"]["service"])
            for ingress in self.all("Ingress")
            for rule in ingress["spec"]["rules"]
            for path in rule["http"]["paths"]
            if rule["host"] == host and page.startswith(path["path"])
        ]
        return max(matches, key=lambda match: match[0])[1:] if matches else None

    def visit(self, host):
        """What becomes of a visitor's request: `served`, `held` until a pod is ready, or why it fails."""
        if (route := self.route(host, "/")) is None:
            return "no route"
        if (service := self.get("Service", route[1]["name"])) is None:
            return "held"
        selector, pods = service["spec"].get("selector"), filter(is_ready, self.all("Pod"))
        if not (specs := [pod["spec"] for pod in pods if selector and _selects(selector, pod["metadata"]["labels"])]):
            return "held" if all(map(self.numbers.get, self._roles_behind(service))) else "stopped"
        if (port := _service_port(service, route[1]["port"])) is None:
            return "no such port"
        # As in Kubernetes, a pod that lacks a named port is no endpoint of it.
        targets = ((_target_port(service, port, spec), spec) for spec in specs)
        if not (endpoints := [(number, spec) for number, spec in targets if number]):
            return "held"
        # The proxy tries the next endpoint when one refuses the connection.
        if all(number != self.listening_port(spec) for number, spec in endpoints):
            return "nothing listens"
        # The project's own web server holds no request.
        return "bad gateway" if role_of(specs[0]) == "front" and not self.ready_pods("web") else "served"

    # --- access

    def access(self):
        found = {access for _, access in (*self.through_sites(), *self.through_ports())} | set(self.from_other_pods())
        if (web := self.workloads.get("web")) and not self.variables(web["spec"]["template"]["spec"]).get(
            "ADMIN_PASSWORD"
        ):
            found.add(Access("a stranger", "web", "its own login"))
        # A removed user and another tenant are strangers too.
        public = (each for each in found if each.who == "a stranger" and each.page in ("/", "anything"))
        found |= {Access("another tenant", each.role, "the port") for each in public}
        return found | {each._replace(who="a removed user") for each in found if each.who == "a stranger"}

    def _requests(self):
        for host in self.hosts:
            for page in PAGES:
                if (route := self.route(host, page)) is not None:
                    for role in self._roles_behind(self.get("Service", route[1]["name"])):
                        yield host, role, page, route[0]["metadata"].get("annotations", {})

    def through_sites(self):
        """Each access with its host."""
        for host, role, page, annotations in self._requests():
            if annotations.get("kybern.io/maintenance") == "true":
                continue
            if not (users := annotations.get(f"{_NGINX}auth-secret")):
                yield host, Access("a stranger", role, page)
            elif self.lists_removed_user(users):
                yield host, Access("a removed user", role, page)

    def lists_removed_user(self, secret):
        return f"{REMOVED_USER}:" in self._secret(secret, "auth")

    def passwords(self):
        """The roles and pages that ask for a password on some host."""
        return {
            (role, page) for _, role, page, annotations in self._requests() if f"{_NGINX}auth-secret" in annotations
        }

    def through_ports(self):
        """Each access with the port of the nodes."""
        for service in (
            each for each in self.all("Service") if each["spec"].get("type") in ("LoadBalancer", "NodePort")
        ):
            for role, port in itertools.product(self._roles_behind(service), service["spec"]["ports"]):
                for page in ("anything",) if role == "db" else PAGES:
                    yield port["port"], Access("a stranger", role, page)

    def from_other_pods(self):
        for role, workload in self.workloads.items():
            labels = workload["spec"]["template"]["metadata"]["labels"]
            specs = [each["spec"] for each in self.all("NetworkPolicy") if "Ingress" in each["spec"]["policyTypes"]]
            # Default policies count only where no other policy selects the pod.
            for own in (labels, labels | {"kybern.io/default-policy": "true"}):
                if selecting := [spec for spec in specs if _selects(spec["podSelector"].get("matchLabels", {}), own)]:
                    break
            if not selecting:
                yield Access("another tenant", role)
            if not selecting or any("from" not in rule for spec in selecting for rule in spec.get("ingress", ())):
                yield Access("another tenant", role, "the port")

    # --- rows

    def databases(self):
        """The workloads that run a database, or are about to."""
        running = (each for each in self.all("Deployment", "StatefulSet") if each["spec"]["replicas"])
        return [each for each in running if role_of(each["spec"]["template"]["spec"]) == "db"]

    # --- scope

    def running_tasks(self):
        return {task["metadata"]["name"] for task in self.all("CronJob") if not task["spec"].get("suspend")}

    def all_of(self, role):
        """All that a service is and has."""
        workload = self.workloads[role]
        routes = (each for each in self.all("Ingress") if role in self._roles_of(each))
        tasks = (
            each
            for each in self.all("CronJob")
            if role_of(each["spec"]["jobTemplate"]["spec"]["template"]["spec"]) == role
        )
        return {
            "pods": workload["spec"],
            "variables": self.variables(workload["spec"]["template"]["spec"]),
            "ports": {s["metadata"]["name"]: s["spec"] for s in self.all("Service") if self._roles_behind(s) == [role]},
            "routes": {each["metadata"]["name"]: (each["spec"], each["metadata"]["annotations"]) for each in routes},
            "tasks": {each["metadata"]["name"]: each["spec"] for each in tasks},
        }
