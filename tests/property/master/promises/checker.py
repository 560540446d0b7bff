"""Answers the questions of a stranger, a removed user, another tenant and a visitor.

It uses none of the product's code. It reads the stored documents as the proxy and the nodes would. A service is
known by its *role*, the name of its image, which stays the same through a rename.
"""

import base64
from typing import NamedTuple

from tests.property.master.promises.files import HOSTS, PAGES, STAGING_HOST, STATS_HOST

ALL_HOSTS = (*HOSTS, STATS_HOST, STAGING_HOST)
_NGINX = "nginx.ingress.kubernetes.io/"
RESERVED = "kybern.io/reserved-hosts"
POD_SECURITY = "pod-security.kubernetes.io/enforce"
REMOVED_USER = "bob"


class Access(NamedTuple):
    """Somebody can get a page of a service, or anything of it."""

    who: str
    role: str
    page: str = "anything"


def role_of(pod_spec):
    return pod_spec["containers"][0]["image"].partition(":")[0]


def _selects(selector, labels):
    return selector.items() <= labels.items()


class View:
    """One namespace in one state of the store."""

    def __init__(self, state, namespace):
        self._state, self.namespace = state, namespace
        self._own = [one for (_, key), one in state.items() if key.namespace == namespace]

    def all(self, *kinds):
        return [one for one in self._own if one["kind"] in kinds and "deletionTimestamp" not in one["metadata"]]

    def get(self, kind, name):
        return next((one for one in self.all(kind) if one["metadata"]["name"] == name), None)

    @property
    def _namespaces(self):
        every = (one["metadata"] for one in self._state.values() if one["kind"] == "Namespace")
        return {each["name"]: each for each in every if "deletionTimestamp" not in each}

    @property
    def rules(self):
        """What an administrator has given the namespace."""
        metadata = self._namespaces.get(self.namespace, {})
        return {*(metadata.get("annotations") or ()), *(metadata.get("labels") or ())} & {RESERVED, POD_SECURITY}

    @property
    def workloads(self):
        """By role."""
        return {role_of(one["spec"]["template"]["spec"]): one for one in self.all("Deployment", "StatefulSet")}

    def pods(self, role):
        return [pod for pod in self.all("Pod") if role_of(pod["spec"]) == role]

    def ready_pods(self, role):
        def is_ready(pod):
            return any(
                c["type"] == "Ready" and c["status"] == "True" for c in pod.get("status", {}).get("conditions", ())
            )

        return list(filter(is_ready, self.pods(role)))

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

    # --- requests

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
        service, port = self.get("Service", route[1]["name"]), route[1]["port"]["number"]
        if not (roles := self._roles_behind(service)) or not (pods := self.ready_pods(roles[0])):
            return "held"
        if not any(each["port"] == port for each in service["spec"].get("ports", ())):
            return "no such port"
        if not any(self.variables(pod["spec"]).get("PORT", "80") == str(port) for pod in pods):
            return "nothing listens"
        # The project's own web server holds no request.
        return "bad gateway" if roles == ["front"] and not self.ready_pods("web") else "served"

    # --- access

    def access(self):
        found = {*self._through_sites(), *self._through_ports(), *self._from_other_pods()}
        if (web := self.workloads.get("web")) and not self.variables(web["spec"]["template"]["spec"]).get(
            "ADMIN_PASSWORD"
        ):
            found.add(Access("a stranger", "web", "its own login"))
        # A removed user and another tenant are strangers too.
        public = (each for each in found if each.who == "a stranger" and each.page in ("/", "anything"))
        found |= {Access("another tenant", each.role, "the port") for each in public}
        return found | {each._replace(who="a removed user") for each in found if each.who == "a stranger"}

    def _requests(self):
        for host in ALL_HOSTS:
            for page in PAGES:
                if (route := self.route(host, page)) is not None:
                    for role in self._roles_behind(self.get("Service", route[1]["name"])):
                        yield role, page, route[0]["metadata"].get("annotations", {})

    def _through_sites(self):
        for role, page, annotations in self._requests():
            if annotations.get("kybern.io/maintenance") == "true":
                continue
            if not (users := annotations.get(f"{_NGINX}auth-secret")):
                yield Access("a stranger", role, page)
            elif f"{REMOVED_USER}:" in self._secret(users, "auth"):
                yield Access("a removed user", role, page)

    def passwords(self):
        """The roles and pages that ask for a password on some host."""
        return {(role, page) for role, page, annotations in self._requests() if f"{_NGINX}auth-secret" in annotations}

    def _through_ports(self):
        for service in (
            each for each in self.all("Service") if each["spec"].get("type") in ("LoadBalancer", "NodePort")
        ):
            for role in self._roles_behind(service):
                for page in ("anything",) if role == "db" else PAGES:
                    yield Access("a stranger", role, page)

    def _from_other_pods(self):
        for role, workload in self.workloads.items():
            labels = workload["spec"]["template"]["metadata"]["labels"]
            specs = (each["spec"] for each in self.all("NetworkPolicy") if "Ingress" in each["spec"]["policyTypes"])
            selecting = [spec for spec in specs if _selects(spec["podSelector"].get("matchLabels", {}), labels)]
            if not selecting:
                yield Access("another tenant", role)
            if not selecting or any("from" not in rule for spec in selecting for rule in spec.get("ingress", ())):
                yield Access("another tenant", role, "the port")

    # --- scope

    def all_of(self, role):
        """All that a service is and has."""
        workload = self.workloads[role]
        name, spec = workload["metadata"]["name"], workload["spec"]["template"]["spec"]
        routes = (each for each in self.all("Ingress") if f"'name': '{name}'" in str(each["spec"]))
        tasks = (
            each
            for each in self.all("CronJob")
            if role_of(each["spec"]["jobTemplate"]["spec"]["template"]["spec"]) == role
        )
        return {
            "pods": workload["spec"],
            "variables": self.variables(spec),
            "ports": {s["metadata"]["name"]: s["spec"] for s in self.all("Service") if self._roles_behind(s) == [role]},
            "routes": {each["metadata"]["name"]: (each["spec"], each["metadata"]["annotations"]) for each in routes},
            "tasks": {each["metadata"]["name"]: each["spec"] for each in tasks},
        }
