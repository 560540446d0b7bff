"""Volumes, claims and classes. No provisioner runs, so claims bind only to the volumes that a scenario creates."""

from __future__ import annotations

from kybern.document import Document
from tests.compare.control.generators.script import OWN, Script, claim, pod_spec

_MODES = [["ReadWriteOnce"], ["ReadWriteMany"], ["ReadWriteOnce", "ReadOnlyMany"], ["ReadWriteOncePod"]]


def claims(s: Script) -> None:
    options: Document = {}
    if s.chance(0.8):
        options = s.some(volumeBindingMode=["WaitForFirstConsumer"], allowVolumeExpansion=[True])
        s.create(
            "StorageClass", "$NS", provisioner=s.one("kubernetes.io/no-provisioner", "example.com/disk"), **options
        )
    # Kubernetes' scheduler takes a reserved volume with the wrong access modes, which is then never bound.
    reserves = s.chance(0.4)
    modes = [["ReadWriteOnce"]] if reserves and "volumeBindingMode" in options else _MODES
    # No two volumes fit equally well.
    sizes = s.sample(["1Gi", "2Gi", "3Gi"], 3)

    def volume() -> None:
        index = s.randrange(3)
        spec: Document = {"capacity": {"storage": sizes[index]}, "accessModes": ["ReadWriteOnce"]}
        spec |= {"storageClassName": "$NS", "csi": {"driver": "example.com", "volumeHandle": f"$NS-{index}"}}
        nowhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": OWN, "operator": "In", "values": ["none"]}]}]}
        spec |= s.some(
            0.15, accessModes=modes, volumeMode=["Block"], storageClassName=["$NS-other"],
            nodeAffinity=[{"required": nowhere}],
        )  # fmt: skip
        spec |= s.some(0.4 * reserves, claimRef=[{"namespace": "$NS", "name": name} for name in "ab"])
        s.create("PersistentVolume", f"$NS-{index}", s.some(labels=[{"tier": "gold"}]), spec=spec)

    def new_claim() -> None:
        options = s.some(
            0.15, accessModes=modes, volumeMode=["Block"], selector=[{"matchLabels": {"tier": "gold"}}],
            volumeName=["$NS-0", "$NS-1"],
        )  # fmt: skip
        spec = claim(s.one("1Gi", "1Gi", "1500Mi", "3Gi"), storageClassName="$NS", **options)
        s.create("PersistentVolumeClaim", s.one("a", "b"), spec=spec)

    def pod() -> None:
        ephemeral = {"ephemeral": {"volumeClaimTemplate": {"spec": claim(storageClassName="$NS")}}}
        source = s.one(ephemeral, *({"persistentVolumeClaim": {"claimName": name}} for name in "aab"))
        s.create("Pod", s.one("p", "q"), spec=pod_spec(volumes=[{"name": "v", **source}]))

    def remove_pod() -> None:
        s.delete(s.any_pod())
        s.pods("gone")

    # Volumes come first: which of several waiting claims gets a new one is a race.
    s.repeat(1, 3, volume)
    new_claim()
    s.repeat(
        2, 5, new_claim, pod, pod, remove_pod, lambda: s.delete(f"PersistentVolumeClaim/#{s.randrange(2)}"),
        lambda: s.delete(f"PersistentVolume/#{s.randrange(3)}"), lambda: s.pods("succeeded"),
        lambda: s.spec("PersistentVolumeClaim/#0", resources={"requests": {"storage": s.one("500Mi", "5Gi")}}),
    )  # fmt: skip
    s.table("PersistentVolumeClaim", "PersistentVolume/#0")


def reclaiming(s: Script) -> None:
    """What becomes of a volume after its claim, and how an administrator gives it to the next."""
    volume, first = "PersistentVolume/$NS", "PersistentVolumeClaim/a"
    spec = {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "$NS"}
    spec |= {"csi": {"driver": "example.com", "volumeHandle": "$NS"}}
    made = s.some(0.6, annotations=[{"pv.kubernetes.io/provisioned-by": "example.com"}])
    s.create("PersistentVolume", "$NS", made, spec=spec | s.some(persistentVolumeReclaimPolicy=["Delete"]))
    s.create("PersistentVolumeClaim", "a", spec=claim(storageClassName="$NS"))
    # Each way ends before a bound claim's volume would name it without a uid, which Kubernetes takes for a loss.
    if s.chance(0.3):
        s.delete(volume)
        s.patch(volume, {"metadata": {"finalizers": None}})
        s.create("PersistentVolume", "$NS", spec=spec)
    else:
        s.delete(first)
        second = claim(storageClassName="$NS", **s.some(volumeName=["$NS"]))
        s.create("PersistentVolumeClaim", s.choice("ab"), spec=second)
        s.repeat(0, 1, lambda: s.spec(volume, persistentVolumeReclaimPolicy="Retain"))
        s.spec(volume, claimRef=s.one(None, {"uid": None, "resourceVersion": None}))
    # Kubernetes looks at a waiting claim again at its next periodic sync.
    s.hurry()
    s.steps.append({"wait": 45})
    s.table("PersistentVolumeClaim", volume)
