"""A Deployment's newest ReplicaSet is not its newest release while the old pods of a `Recreate` are ending."""

import pytest

from cli.compose import naming
from cli.compose.cluster import newest


def document(kind, image, owner="", **parts):
    metadata = {
        "name": "worker",
        "uid": kind,
        "labels": {naming.SERVICE: "worker"},
        "ownerReferences": [{"uid": owner}],
    }
    template = {"metadata": {}, "spec": {"containers": [{"name": "worker", "image": image}]}}
    return {"kind": kind, "metadata": metadata, "spec": {"replicas": 1, "template": template}, **parts}


@pytest.mark.parametrize(("image", "has_started"), [("worker:1", True), ("worker:2", False)])
def test_only_pods_of_the_present_template_count(image, has_started):
    pod = document("Pod", "worker:1", "ReplicaSet", status={"containerStatuses": [{"state": {"running": {}}}]})
    documents = [document("Deployment", image), document("ReplicaSet", "worker:1", "Deployment"), pod]
    assert newest.has_started(documents[0], documents) == has_started
    assert bool(newest.outdated_pods(documents)) != has_started
