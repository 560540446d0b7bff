"""The definition of the custom kind CronTab, for a cluster without a conversion webhook."""

from typing import Any

from kybern.document import Document

SPEC = {
    "type": "object",
    "properties": {"replicas": {"type": "integer"}, "names": {"type": "array", "items": {"type": "string"}}},
}
STATUS = {"type": "object", "properties": {"replicas": {"type": "integer"}}}
CRON: dict[str, Any] = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "crontabs.stable.example.com"},
    "spec": {
        "group": "stable.example.com",
        "scope": "Namespaced",
        "names": {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"]},
        "versions": [
            {"name": "v1", "served": True, "storage": True,
             "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": SPEC, "status": STATUS}}},
             "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}},
             "selectableFields": [{"jsonPath": ".spec.replicas"}],
             "additionalPrinterColumns": [{"name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas"}]},
        ],
    },
}  # fmt: skip


async def no_webhook(*_: Any) -> list[Document]:
    raise AssertionError("the definition has no webhook")
