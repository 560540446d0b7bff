"""A Compose project as 0.6.0 has saved it: without a policy, and with a node port beside its published port."""

from cli.compose.ownership import is_applied
from kybern.api import resources
from kybern.api.records.compose.docker_network import REACHES, SERVICE
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from tests.unit.kybern.backups.saved import stored

MANAGERS = [
    {
        "manager": "kybern-compose-shop",
        "operation": "Apply",
        "apiVersion": "v1",
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:spec": {"f:selector": {}}},
    }
]


def older_project():
    """Return the project's Deployment and Service."""
    meta = {"labels": {LABEL_COMPOSE_PROJECT: "shop"}}
    labels = meta["labels"] | {SERVICE: "db"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "a"}]}}
    of_workload = {"selector": {"matchLabels": labels}, "template": template}
    ports = [{"port": 8001, "targetPort": 80, "nodePort": 30001}]
    spec = {"type": "LoadBalancer", "selector": {SERVICE: "db"}, "ports": ports, "allocateLoadBalancerNodePorts": True}
    return (
        stored("deployments/shop/db", "Deployment", "apps/v1", meta=meta, spec=of_workload),
        stored("services/shop/db-published", "Service", meta=meta | {"managedFields": MANAGERS}, spec=spec),
    )


def assert_closed(client, namespace):
    """Check that the project has its policies, as its own, and no node port."""
    names = ("project-shop", "published-db")
    project, published = (client.read(resources.NETWORK_POLICIES, name, namespace) for name in names)
    assert project is not None
    assert is_applied(project, "shop")
    assert project["spec"]["ingress"][0]["from"][-1]["namespaceSelector"]["matchLabels"] == {
        REACHES + namespace: "true"
    }
    assert published["spec"]["ingress"] == [{"ports": [{"port": 80, "protocol": "TCP"}]}]
    assert "nodePort" not in client.read(resources.SERVICES, "db-published", namespace)["spec"]["ports"][0]
