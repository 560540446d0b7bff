"""The Secrets that a ServiceAccount with `kubernetes.io/enforce-mountable-secrets` lets its pods use."""

from __future__ import annotations

import pytest

from kybern.document import Document
from master.admission.plugins.mountable_secrets import MountableSecrets
from tests.unit.master.lookups import KINDS, Stored, check, denial, lookup_of, stored, with_metadata


def account(value: str) -> Stored:
    lists = {"secrets": [{"name": "mounted"}], "imagePullSecrets": [{"name": "pulled"}]}
    annotations = {"kubernetes.io/enforce-mountable-secrets": value}
    return with_metadata(stored(KINDS["serviceaccounts"], "a", **lists), annotations=annotations)


def pod(mounted: str = "mounted", pulled: str = "pulled", debugged: str = "mounted") -> Document:
    spec = {
        "serviceAccountName": "a",
        "volumes": [{"secret": {"secretName": mounted}}, {"configMap": {"name": "any"}}],
        "imagePullSecrets": [{"name": pulled}],
        "ephemeralContainers": [{"envFrom": [{"secretRef": {"name": debugged}}]}],
    }
    return {"spec": spec}


@pytest.mark.parametrize(("value", "enforced"), [("true", True), ("T", True), ("1", True), ("false", False)])
async def test_mountable_secrets(value: str, enforced: bool) -> None:
    async with lookup_of(account(value)) as (lookup, _):
        for path, new, old, expected in (
            ("pods", pod(), None, ""),
            ("pods", pod(mounted="pulled"), None, "does not list it in secrets"),
            ("pods", pod(pulled="mounted"), None, "does not list it in imagePullSecrets"),
            ("pods/ephemeralcontainers", pod(debugged="other"), pod(), 'Secret "other" is not allowed'),
            ("pods/ephemeralcontainers", pod(mounted="older"), pod(mounted="older"), ""),
        ):
            check(await denial(MountableSecrets(lookup), path, new, old), expected if enforced else "")
