"""Garbage collection, namespaces, custom resources, endpoints and collections."""

from __future__ import annotations

from urllib.parse import urlencode

from kybern.document import Document
from tests.compare.control.generators.script import HOLD, WEB, Script, claim, pod_spec, workload
from tests.compare.control.player import GROUP

_CRD = f"CustomResourceDefinition/widgets.{GROUP}"


def _reference(s: Script, kind: str, name: str, version: str = "v1") -> Document:
    reference = {"apiVersion": version, "kind": kind, "name": name, "uid": f"$UID({kind}/{name})"}
    return reference | s.some(0.5, blockOwnerDeletion=[True])


def _release(s: Script, target: str) -> None:
    s.patch(target, {"metadata": {"$deleteFromPrimitiveList/finalizers": [HOLD]}}, type="strategic")


def garbage(s: Script) -> None:
    names = "abcde"[: s.randint(3, 5)]
    for index, name in enumerate(names):
        owners = s.sample(names[:index], min(index, s.one(1, 1, 2))) + s.one(*[[]] * 9, ["none"])
        metadata = {"ownerReferences": [_reference(s, "ConfigMap", owner) for owner in owners]}
        s.create("ConfigMap", name, metadata | s.some(0.3, finalizers=[[HOLD]]))

    def target() -> str:
        return f"ConfigMap/{s.choice(names)}"

    s.cascade(f"ConfigMap/{s.one('a', 'a', 'b')}")
    s.repeat(
        2, 4, lambda: s.cascade(target()), lambda: _release(s, target()), lambda: _release(s, target()),
        lambda: s.patch(target(), {"metadata": {"ownerReferences": s.one(None, [_reference(s, "ConfigMap", "a")])}}),
        lambda: s.patch(target(), {"metadata": {"finalizers": [HOLD, "example.com/more"]}}),
        lambda: s.delete(target(), **s.one({"orphanDependents": s.chance()}, {"preconditions": {"uid": "other"}})),
    )  # fmt: skip


def namespace(s: Script) -> None:
    own = "Namespace/$NS"
    s.repeat(
        1, 3, lambda: s.create("ConfigMap", "a", s.some(0.6, finalizers=[[HOLD]])),
        lambda: s.create("Pod", "a", spec=pod_spec(terminationGracePeriodSeconds=2)),
        lambda: s.create("PersistentVolumeClaim", "a", spec=claim(storageClassName="$NS")),
        lambda: s.create("Deployment", "web", spec=workload(replicas=0)),
        lambda: s.patch(own, {"metadata": {"finalizers": [HOLD]}}),
        lambda: s.delete(s.one("ServiceAccount/default", "ConfigMap/kube-root-ca.crt")),
        lambda: s.label(own, **{"kubernetes.io/metadata.name": s.one("other", None)}),
    )  # fmt: skip
    s.delete(own)
    s.repeat(1, 2, lambda: s.create("ConfigMap", "late"), lambda: s.delete(own), lambda: s.table(own))
    s.pods("gone")
    _release(s, "ConfigMap/a")
    _release(s, own)


def _version(s: Script, name: str, storage: bool) -> Document:
    size = {"type": "integer", **s.some(default=[1], minimum=[0], maximum=[5])}
    size |= s.some(0.3, **{"x-kubernetes-validations": [[{"rule": "self >= oldSelf", "message": "must not shrink"}]]})
    color = {"type": "string", **s.some(enum=[["red", "blue"]], maxLength=[4], nullable=[True], pattern=["^[a-z]+$"])}
    if "enum" in color:
        # Kubernetes holds a `null` to the enum, and Kybern drops it first.
        color.pop("nullable", None)
    tags = {"type": "array", "items": {"type": "string"}, **s.some(maxItems=[2], **{"x-kubernetes-list-type": ["set"]})}
    spec = {"type": "object", "properties": {"size": size, "color": color, "tags": tags}}
    spec |= s.some(0.25, required=[["color"]], **{"x-kubernetes-preserve-unknown-fields": [True]})
    status = {"type": "object", "properties": {"size": {"type": "integer"}}}
    schema = {"type": "object", "properties": {"spec": spec, "status": status}}
    scale = {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}
    columns = [
        {"name": "Size", "type": "integer", "jsonPath": ".spec.size"},
        {"name": "Tags", "type": "string", "jsonPath": s.one(".spec.tags", ".spec.tags[0]"), "priority": 1},
    ]
    options = s.some(
        0.5, subresources=[{"status": {}}, {"status": {}, "scale": scale}], additionalPrinterColumns=[columns],
        # Kubernetes refuses versions with different schemas and the same selectable fields.
        selectableFields=[[{"jsonPath": ".spec.color" if name == "v1" else ".spec.size"}]],
    ) | s.some(0.15, deprecated=[True])  # fmt: skip
    return {"name": name, "served": True, "storage": storage, "schema": {"openAPIV3Schema": schema}, **options}


def crd(s: Script) -> None:
    names = {"plural": "widgets", "kind": "Widget", **s.some(shortNames=[["$NS"]])}
    spec = {"group": GROUP, "scope": "Namespaced", "names": names, "versions": [_version(s, "v1", True)]}
    s.create("CustomResourceDefinition", f"widgets.{GROUP}", spec=spec)

    def fields() -> Document:
        return s.some(0.6, size=[0, 2, 3, 9, "big"], color=["red", "blue", "Green", None]) | s.some(
            0.25, tags=[["a"], ["a", "a"], ["a", "b", "c"]], unknown=[1]
        )

    def versions() -> None:
        stored = s.chance()
        new = [{**_version(s, "v1", not stored), "served": s.chance(0.8)}, _version(s, "v2", stored)]
        s.spec(_CRD, versions=s.one(new, new, new, [_version(s, "v2", True)]))

    def rival() -> None:
        clash = {"plural": "gadgets", "kind": s.one("Gadget", "Widget"), **s.some(shortNames=[["widget"], ["$NS"]])}
        s.create("CustomResourceDefinition", f"gadgets.{GROUP}", spec={**spec, "names": clash})

    s.create("Widget", "a", s.some(0.3, finalizers=[[HOLD]]), spec={"color": "red"}, status={"size": 1})
    s.repeat(
        3, 6, lambda: s.create("Widget", s.choice("bc"), spec=fields()), lambda: s.spec("Widget/a", **fields()),
        lambda: s.patch(s.one("Widget/a", "Widget/a/status"), {"spec": {"size": 4}, "status": {"size": 4}}),
        lambda: s.patch("Widget/a/scale", {"spec": {"replicas": s.one(2, 9, -1)}}), versions, rival,
        lambda: s.steps.append({"get": "Widget", "version": f"{GROUP}/v2"}), lambda: s.table("Widget", _CRD),
        lambda: s.steps.append({"get": "Widget", "query": f"fieldSelector=spec.{s.one('color%3Dred', 'size%3D4')}"}),
        lambda: s.patch("Widget/a", {"spec": {}}, type="strategic"),
        lambda: s.steps.append({"request": f"GET /apis/{GROUP}/v1", "about": "discovery"}),
    )  # fmt: skip
    # Kubernetes' garbage collector may take an owner for gone while its version is not served.
    owns = s.chance(0.3) and "'served': False" not in repr(s.steps)
    if owns:
        s.create("ConfigMap", "owned", {"ownerReferences": [_reference(s, "Widget", "a", f"{GROUP}/v1")]})
        # Kubernetes' garbage collector looks for new kinds every 30 s.
        s.steps.append({"wait": 40})
    if owns or s.chance():
        s.delete(_CRD)
        s.create("Widget", "late", spec={"color": "red"})
        s.patch("Widget/a", {"metadata": {"finalizers": None}})


def endpoints(s: Script) -> None:
    web = "Service/web"

    def ports() -> list[Document]:
        first = {
            "name": "a",
            "port": 80,
            **s.some(0.7, targetPort=[8080, "http", "http"]),
            **s.some(0.2, appProtocol=["http"]),
        }
        return [first, *s.one([], [{"name": "b", "port": 53, "protocol": "UDP", "targetPort": s.one(53, "dns")}])]

    spec = {"ports": ports(), **s.some(0.85, selector=[WEB])}
    spec |= s.some(0.25, publishNotReadyAddresses=[True], clusterIP=["None"], trafficDistribution=["PreferClose"])
    s.create("Service", "web", s.some(labels=[{"team": "a"}]), spec=spec)

    def pod() -> None:
        named = [[{"name": "http", "containerPort": port}] for port in (8080, 9090)]
        options = s.some(0.3, hostname=["h"], subdomain=["web", "other"], restartPolicy=["Never"])
        s.create("Pod", s.choice("abc"), {"labels": WEB}, spec=pod_spec(container=s.some(0.8, ports=named), **options))

    def own_endpoints() -> None:
        subset = {"ports": [{"name": "a", "port": 80}], "addresses": [{"ip": "192.0.2.1", **s.some(hostname=["h"])}]}
        subset |= s.some(notReadyAddresses=[[{"ip": "192.0.2.2"}], [{"ip": "2001:db8::1"}]])
        labels = [{"team": "b"}, {"endpointslice.kubernetes.io/skip-mirror": "true"}]
        s.create("Endpoints", "web", s.some(labels=labels), subsets=[subset])

    s.repeat(1, 3, pod if "selector" in spec else own_endpoints)
    s.pods("ready")
    s.repeat(
        2, 5, *[lambda: s.one_pod("unready", "ready", "succeeded", "failed")] * 2, lambda: s.delete(s.any_pod()),
        lambda: s.label(s.any_pod(), app=s.one("other", "web")), lambda: s.spec(web, ports=ports()),
        lambda: s.spec(web, selector=s.one(None, WEB, {"app": "other"})), lambda: s.label(web, team=s.one("c", None)),
        lambda: s.spec(web, publishNotReadyAddresses=s.chance()), lambda: s.delete("EndpointSlice/#0"),
        lambda: s.spec(web, **s.one({"type": "NodePort"}, {"type": "ExternalName", "externalName": "a.example"})),
    )  # fmt: skip
    s.table("Service", "Endpoints", "EndpointSlice")
    if s.chance(0.3):
        s.delete(web)


def collections(s: Script) -> None:
    """Lists and deletions by selector."""
    for name in "abcd":
        labels = s.some(0.7, app=["web", "db"], rank=["1", "5", ""])
        s.create(
            "Secret", name, {"labels": labels} | s.some(0.2, finalizers=[[HOLD]]), **s.some(type=["example.com/t"])
        )
        s.hurry()
    s.steps[-1]["settle"] = True

    def query() -> str:
        by_label = [
            "app", "!app", "app=web", "app==db", "app!=web", "app in (web, db)", "app notin (web)", "rank=", "rank>2",
            "rank<2", "rank in ()", " app = web , rank ",
        ]  # fmt: skip
        by_field = ["metadata.name=a", "metadata.name!=a", "type=Opaque", "type!=Opaque,metadata.namespace=$NS"]
        selectors = s.some(0.8, labelSelector=[",".join(s.sample(by_label, s.one(1, 1, 2)))])
        return urlencode(selectors | s.some(0.4, fieldSelector=by_field), safe="$")

    def ask(verb: str, more: str = "") -> None:
        s.steps.append({verb: "Secret", "query": query() + more, "settle": False})

    s.repeat(4, 4, lambda: ask("get"), lambda: ask("get", "&limit=2"))
    ask("delete", s.one("", "", "&dryRun=All", "&propagationPolicy=Background"))
    s.steps[-1] |= {"answer": False, "settle": True}
    s.steps.append({"get": "Secret"})
