"""Roles and bindings, what a node may do, Pod Security, and validating admission policies."""

from __future__ import annotations

from collections.abc import Callable

from kybern.document import Document
from tests.compare.control.generators.script import OWN_TAINT, WEB, Script, claim, pod_spec, workload

_RBAC = "rbac.authorization.k8s.io"
_REVIEWS = "POST /apis/authorization.k8s.io/v1/subjectaccessreviews"
_OWN_NAMESPACE = {"matchLabels": {"kubernetes.io/metadata.name": "$NS"}}
_RESTRICTED = {
    "allowPrivilegeEscalation": False, "runAsNonRoot": True, "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}  # fmt: skip


def _dry(s: Script) -> None:
    s.steps[-1] |= {"settle": False, "query": "dryRun=All"}


def rbac(s: Script) -> None:
    def rule() -> Document:
        resources = s.sample(["pods", "pods/log", "*/log", "pods/*", "*", "deployments"], s.randint(1, 3))
        verbs, groups = s.one(["get"], ["get", "list"], ["*"]), s.one([""], [""], ["apps"], ["*"])
        return {
            "apiGroups": groups,
            "resources": resources,
            "verbs": verbs,
            **s.some(0.3, resourceNames=[["a"], ["*"]]),
        }

    role, binding = s.one(
        ("Role", "RoleBinding"), ("ClusterRole", "RoleBinding"), ("ClusterRole", "ClusterRoleBinding")
    )
    paths = [{"nonResourceURLs": [s.one("/a", "/a/*", "*")], "verbs": ["get"]}] * (role == "ClusterRole")
    subjects = [
        {"kind": "User", "name": "$NS"}, {"kind": "Group", "name": "$NS"},
        {"kind": "ServiceAccount", "name": "app", **s.some(0.8, namespace=["$NS"])},
    ]  # fmt: skip
    reference = {"apiGroup": _RBAC, "kind": role, "name": "$NS"}
    s.create(role, "$NS", rules=[rule(), rule(), *paths])
    s.create(binding, "$NS", roleRef=reference, subjects=s.sample(subjects, 2))
    s.shuffle(s.steps)

    def review() -> None:
        who = s.one({"user": "$NS"}, {"user": "other", "groups": ["$NS"]}, {"user": "system:serviceaccount:$NS:app"})
        resource = s.one({"resource": "pods"}, {"resource": "deployments", "group": "apps"})
        resource |= {"verb": s.one("get", "get", "list", "delete"), "namespace": s.one("$NS", "$NS", "$NS", "other")}
        resource |= s.some(name=["a", "b"], subresource=["log"])
        path = {"verb": "get", "path": s.one("/a", "/a/b", "/ab")}
        what = {"resourceAttributes": resource} if s.chance(0.8) else {"nonResourceAttributes": path}
        body = {"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": who | what}
        s.steps.append({"request": _REVIEWS, "with": body, "about": "access", "settle": False})

    s.repeat(8, 8, review)
    s.one(
        lambda: s.delete(f"{role}/$NS"), lambda: s.patch(f"{role}/$NS", {"rules": [rule()]}),
        lambda: s.patch(f"{binding}/$NS", {"roleRef": {"name": "other"}}),
    )()  # fmt: skip
    s.repeat(3, 3, review)


def _try_as(s: Script, user: str, *actions: Callable[[], object], count: int) -> None:
    """Only whether a request is allowed is compared: the reasons list rules in an order of their own."""
    for action in s.sample(actions, count):
        action()
        _dry(s)
        s.steps[-1] |= {"as": user, "answer": False}
        if "get" in s.steps[-1]:
            del s.steps[-1]["query"]


def escalation(s: Script) -> None:
    """A user who may write roles and bindings tries to give away more."""

    def rule() -> Document:
        resources = s.sample(["pods", "pods/log", "*/log", "secrets", "*"], s.one(1, 1, 2))
        verbs = s.one(["get"], ["get"], ["get", "list"], ["*"])
        return {"apiGroups": s.one([""], [""], ["*"]), "resources": resources, "verbs": verbs} | s.some(
            0.25, resourceNames=[["a"], ["a", "b"]]
        )

    def binding(name: str, role: str, user: str, kind: str = "Role") -> None:
        reference = {"apiGroup": _RBAC, "kind": kind, "name": role}
        s.create("RoleBinding", name, roleRef=reference, subjects=[{"kind": "User", "name": user}])

    held = [rule(), rule()]
    writes = {"apiGroups": [_RBAC], "resources": ["roles", "rolebindings"], "verbs": ["get", "create", "patch"]}
    lifts = {"apiGroups": [_RBAC], "resources": [s.one("roles", "clusterroles")], "verbs": [s.one("bind", "escalate")]}
    lifts |= s.some(resourceNames=[["other"], ["view"]])
    s.create("Role", "own", rules=[*held, writes, *s.one([], [lifts])])
    s.hurry()
    s.create("Role", "other", rules=[s.one(rule(), held[0])])
    s.hurry()
    binding("own", "own", "$NS")
    _try_as(
        s, "$NS", *[lambda: s.create("Role", "new", rules=[s.one(rule(), rule(), s.choice(held))])] * 5,
        lambda: s.patch("Role/other", {"rules": [rule()]}), lambda: binding("new", "other", "friend"),
        lambda: binding("new", s.one("own", "none"), "friend"), lambda: binding("new", "view", "friend", "ClusterRole"),
        count=7,
    )  # fmt: skip


def node_identity(s: Script) -> None:
    """The node `a` reads and writes what is its own, and what is `b`'s."""
    for name in "ab":
        s.node(name)
        s.hurry()
        s.create("ConfigMap", name)
        s.hurry()
        s.create("Secret", name)
        s.hurry()
        s.create("PersistentVolumeClaim", name, spec=claim(storageClassName="$NS"))
        s.hurry()
        sources: list[Document] = [
            {"configMap": {"name": name}}, {"secret": {"secretName": name}},
            {"persistentVolumeClaim": {"claimName": name}}, {"projected": {"sources": [{"secret": {"name": name}}]}},
        ]  # fmt: skip
        uses = s.some(
            0.3, imagePullSecrets=[[{"name": name}]], container=[{"envFrom": [{"configMapRef": {"name": name}}]}]
        )
        volumes = [{"name": "v", **s.choice(sources)}]
        s.create("Pod", name, spec=pod_spec(nodeName=f"$NS-{name}", volumes=volumes, **uses))

    def either(kind: str) -> str:
        return f"{kind}/{'$NS-' * (kind == 'Node')}{s.choice('aab')}"

    def read() -> None:
        s.steps.append({"get": either(s.one("ConfigMap", "Secret", "PersistentVolumeClaim"))})

    def label() -> None:
        domain = s.one("example.com", "node-role.kubernetes.io", "node.kubernetes.io", "node-restriction.kubernetes.io")
        s.label(either("Node"), **{s.one(f"{domain}/x", "topology.kubernetes.io/region"): "x"})

    def mirror() -> None:
        owner = {"apiVersion": "v1", "kind": "Node", "name": "$NS-a", "uid": "$UID(Node/$NS-a)", "controller": True}
        metadata = {"ownerReferences": [owner | s.some(0.1, controller=[False], blockOwnerDeletion=[True])]}
        metadata |= s.some(0.9, annotations=[{"kubernetes.io/config.mirror": "1"}])
        uses = s.some(0.15, serviceAccountName=["default"], volumes=[[{"name": "v", "secret": {"secretName": "a"}}]])
        s.create("Pod", "mirror", metadata, spec=pod_spec(nodeName=f"$NS-{s.choice('aaab')}", **uses))

    def status() -> None:
        change = s.one({"status": {"message": "m"}}, {"metadata": {"labels": WEB}})
        s.patch(f"{either(s.one('Pod', 'Pod', 'Node'))}/status", change)

    _try_as(
        s, "system:node:$NS-a", *[read] * 4, label, label, mirror, mirror, status, status,
        lambda: s.spec(either("Node"), **s.one({"taints": [OWN_TAINT | {"value": "x"}]}, {"unschedulable": True})),
        lambda: s.label(either("Pod"), app="web"), lambda: s.delete(either("Pod")), lambda: s.evict(either("Pod")),
        lambda: s.patch(f"{either('PersistentVolumeClaim')}/status", {"status": {"phase": "Lost"}}), count=10,
    )  # fmt: skip


def pod_security(s: Script) -> None:
    """Pods that meet `restricted` but for one thing."""
    mode = f"pod-security.kubernetes.io/{s.one('enforce', 'enforce', 'warn')}"
    version = s.some(0.7, **{f"{mode}-version": ["latest", "v1.19", "v1.22", "v1.24", "v1.27", "v1.31", "1.30"]})
    s.label("Namespace/$NS", **{mode: s.one("baseline", "baseline", "restricted", "restricted", "strict")}, **version)
    both = [
        {"runAsUser": 0}, {"runAsNonRoot": False}, {"seccompProfile": {"type": "Unconfined"}},
        {"appArmorProfile": {"type": s.one("Unconfined", "RuntimeDefault")}},
        {"seLinuxOptions": s.one({"type": "container_engine_t"}, {"type": "spc_t"}, {"user": "u"}, {"level": "s0"})},
    ]  # fmt: skip
    added = {"capabilities": {"add": [s.one("NET_BIND_SERVICE", "CHOWN", "NET_RAW")], "drop": s.one(["ALL"], [])}}
    of_container = [*both, added, *({name: None} for name in _RESTRICTED)]
    sysctl = s.one("net.ipv4.ip_local_reserved_ports", "net.ipv4.tcp_keepalive_time", "kernel.msgmax")
    volume = s.one({"hostPath": {"path": "/"}}, {"nfs": {"server": "s", "path": "/"}}, {"emptyDir": {}})
    of_pod = [
        *({"securityContext": context} for context in (*both, {"sysctls": [{"name": sysctl, "value": "1"}]})),
        {s.one("hostPID", "hostIPC", "hostNetwork"): True}, {"volumes": [{"name": "v", **volume}]},
        {"initContainers": [{"name": "i", "image": "i"}]},
    ]  # fmt: skip
    others = [
        {"ports": [{"containerPort": 80, "hostPort": 80}]},
        {"livenessProbe": {"tcpSocket": {"port": 80, "host": "example.com"}}},
    ]

    def fields() -> Document:
        context, container, pod = s.one(
            (s.choice(of_container), {}, {}), ({}, {}, s.choice(of_pod)), ({}, s.choice(others), {})
        )
        return {"container": {"securityContext": _RESTRICTED | context, **container}, **pod}

    for name in "abcdefgh":
        s.create("Pod", name, spec=pod_spec(**fields()))
        _dry(s)
    s.create("Deployment", "web", spec=workload(fields(), replicas=0))
    _dry(s)


def admission_policy(s: Script) -> None:
    expressions = [
        "has(object.data) && object.data.size() < 2", "object.data.size == params.data.size", "variables.size != 'big'",
        "oldObject == null || object.data == oldObject.data", "object.metadata.name.matches('^[ab]$')",
        "object.?data.?size.orValue('') != '1'", "quantity(object.data.size).isLessThan(quantity('2'))",
        "namespaceObject.metadata.name == request.namespace && request.operation == 'CREATE'",
    ]  # fmt: skip
    texts = {"message": ["not so"], "messageExpression": ["'size ' + object.data.size"], "reason": ["Forbidden"]}
    validations = [{"expression": e, **s.some(0.3, **texts)} for e in s.sample(expressions, s.one(1, 1, 2))]
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE", "UPDATE"]}
    constraints = {"resourceRules": [rule], "namespaceSelector": _OWN_NAMESPACE, "objectSelector": {"matchLabels": WEB}}
    constraints |= s.some(0.2, excludeResourceRules=[[{**rule, "resourceNames": ["b"]}]])
    spec = {"matchConstraints": constraints, "validations": validations, **s.some(0.3, failurePolicy=["Ignore"])}
    spec["variables"] = [{"name": "size", "expression": "object.data.size"}]
    spec |= s.some(0.25, matchConditions=[[{"name": "sized", "expression": "object.data.size != '2'"}]])
    binding: Document = {"policyName": "$NS", "validationActions": s.one(["Deny"], ["Deny"], ["Warn"], ["Audit"])}
    if "params" in repr(validations):
        spec["paramKind"] = {"apiVersion": "v1", "kind": "ConfigMap"}
        chosen = s.one({"name": "limit"}, {"name": "none"}, {"selector": {"matchLabels": {"limit": "yes"}}})
        binding["paramRef"] = {**chosen, "parameterNotFoundAction": s.one("Allow", "Deny")}
        s.create("ConfigMap", "limit", {"labels": {"limit": "yes"}}, data={"size": "1"})
    s.create("ConfigMap", "old", {"labels": WEB}, data={"size": "1"})
    s.hurry()
    before = len(s.steps)
    s.create("ValidatingAdmissionPolicy", "$NS", spec=spec)
    s.create("ValidatingAdmissionPolicyBinding", "$NS", spec=binding)
    s.steps[before:] = s.sample(s.steps[before:], 2)
    # Kubernetes compiles its policies once a second.
    s.steps.append({"wait": 4})
    for name in "abcd":
        data = s.some(0.9, size=["1", "2", "big"]) | s.some(0.2, more=["x"])
        s.create("ConfigMap", name, s.some(0.9, labels=[WEB]), data=data)
        _dry(s)
    s.patch("ConfigMap/old", {"data": {"size": s.one("1", "3")}})
    # The binding stays: once the last one with ConfigMaps as parameters is gone, Kubernetes follows those no more.
