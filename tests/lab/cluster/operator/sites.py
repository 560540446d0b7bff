"""An operator as people write them with kopf: it runs a Deployment for each Site, and refuses Sites that are too large.

It runs in a pod (`manifests.yaml`) under its own service account, and finds the API server as every pod does.
"""

from __future__ import annotations

import kopf
from kubernetes import client, config

MAX_REPLICAS = 5
CERTIFICATE = "/certificate"


class ServiceServer(kopf.WebhookServer):
    """Asked through the operator's Service, which exists where the API server finds it."""

    async def __call__(self, fn):
        async for configuration in super().__call__(fn):
            del configuration["url"]
            yield {**configuration, "service": {"namespace": "sites", "name": "site-operator", "port": 443}}


@kopf.on.startup()
def start(settings, **_):
    config.load_incluster_config()
    settings.posting.level = 0
    settings.admission.managed = "sites.example.com"
    settings.admission.server = ServiceServer(
        port=9443, cafile="/program/ca.crt", certfile=f"{CERTIFICATE}/tls.crt", pkeyfile=f"{CERTIFICATE}/tls.key"
    )


@kopf.on.mutate("sites")
def complete(spec, patch, **_):
    if "owner" not in spec:
        patch.spec["owner"] = "nobody"


@kopf.on.validate("sites")
def check(spec, **_):
    if spec["replicas"] > MAX_REPLICAS:
        raise kopf.AdmissionError(f"a site has at most {MAX_REPLICAS} replicas", code=422)


@kopf.on.create("sites")
@kopf.on.resume("sites")
def create(name, namespace, spec, **_):
    labels = {"site": name}
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "labels": labels},
        "spec": {
            "replicas": spec["replicas"],
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "web", "image": "kybern/hello:1"}]},
            },
        },
    }
    kopf.adopt(deployment)
    try:
        client.AppsV1Api().create_namespaced_deployment(namespace, deployment)  # type: ignore[arg-type]
    except client.ApiException as error:
        if error.status != 409:
            raise
    return {"deployment": name}


@kopf.on.field("sites", field="spec.replicas", old=kopf.PRESENT)
def scale(name, namespace, new, **_):
    client.AppsV1Api().patch_namespaced_deployment_scale(name, namespace, {"spec": {"replicas": new}})


@kopf.on.event("apps", "v1", "deployments", labels={"site": kopf.PRESENT})
def follow(name, namespace, status, **_):
    """The Site's status says how many of its pods answer."""
    ready = {"status": {"ready": status.get("readyReplicas") or 0}}
    try:
        client.CustomObjectsApi().patch_namespaced_custom_object_status(
            "example.com", "v1", namespace, "sites", name, ready
        )
    except client.ApiException as error:
        if error.status != 404:
            raise


@kopf.on.delete("sites")
def leave(name, namespace, **_):
    """What is left to do for a Site that goes: a note, which shows that its finalizer was waited for."""
    note = {"metadata": {"name": f"{name}-left"}}
    try:
        client.CoreV1Api().create_namespaced_config_map(namespace, note)  # type: ignore[arg-type]
    except client.ApiException as error:
        # kopf calls a handler at least once, and retries one that fails for ever.
        if error.status != 409:
            raise
