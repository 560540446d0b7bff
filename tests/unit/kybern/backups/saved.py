"""Objects as a backup of the cluster has them."""

from kybern.api import metadata
from kybern.api.kinds.core.volumes import PROVISIONED_BY, PROVISIONER
from kybern.backups.cluster_state import Stored

DELETED = {"deletionTimestamp": "2026-02-01T00:00:00Z", "finalizers": ["kubernetes.io/pvc-protection"]}


def stored(path, kind, api_version="v1", *, owner=None, meta=None, **parts):
    """`path` is its key below /registry/."""
    *_, above, name = path.split("/")
    namespaced = path.count("/") == 2 + ("." in path.partition("/")[0])
    own = {"name": name, "uid": f"uid-{kind}-{name}", **({"namespace": above} if namespaced else {}), **(meta or {})}
    if owner is not None:
        reference = {
            "apiVersion": owner.document["apiVersion"],
            "kind": owner.document["kind"],
            "name": owner.name,
            "uid": owner.metadata["uid"],
        }
        own["ownerReferences"] = [reference | {"controller": True}]
    return Stored(f"/registry/{path}".encode(), {"apiVersion": api_version, "kind": kind, "metadata": own, **parts})


def claim_and_volume(name, source=None, **options):
    """A bound claim in `shop`; its volume is a local one unless it has a `source`."""
    meta = {} if source else {"annotations": {PROVISIONED_BY: PROVISIONER}}
    spec = {"persistentVolumeReclaimPolicy": "Delete", **(source or {"hostPath": {"path": f"/volumes/{name}"}})}
    claim = stored(
        f"persistentvolumeclaims/shop/{name}", "PersistentVolumeClaim", spec={"volumeName": f"pv-{name}"},
        status={"phase": "Bound"}, **options,
    )  # fmt: skip
    return claim, stored(f"persistentvolumes/pv-{name}", "PersistentVolume", meta=meta, spec=spec)


def pod_with(claim, **options):
    """A StatefulSet's pod in `shop` that runs with a claim."""
    spec = {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}
    return stored(
        f"pods/shop/{claim}", "Pod", owner=stored("statefulsets/shop/db", "StatefulSet"), spec=spec, **options
    )


def keys_of(*objects):
    return {one.key: metadata.encode(one.document) for one in objects}
