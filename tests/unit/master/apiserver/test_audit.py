"""Which requests a policy is about, and how much is written of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from kybern.api.resources import CONFIG_MAPS, DEPLOYMENTS, PODS
from kybern.daemon import StartupError
from master.apiserver.audit import read_policy
from master.apiserver.request_info import RequestInfo
from master.interface import User

POLICY = """
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, users: ["system:kube-scheduler"]}
- {level: None, nonResourceURLs: ["/healthz*", "/version"]}
- {level: None, verbs: [watch]}
- {level: RequestResponse, resources: [{group: "", resources: ["pods/exec", "*/scale"]}]}
- {level: Request, namespaces: [shop], resources: [{group: apps}]}
- {level: None, resources: [{group: "", resources: [configmaps], resourceNames: [leader]}]}
- {level: Metadata}
"""
JANE = User("jane", ("people",))


@pytest.mark.parametrize(
    ("seen", "path", "level"),
    [
        (RequestInfo("GET", User("system:kube-scheduler"), "get", PODS), "", None),
        (RequestInfo("GET", JANE), "/healthz/ping", None),
        (RequestInfo("GET", JANE), "/version", None),
        (RequestInfo("GET", JANE), "/metrics", "Metadata"),
        (RequestInfo("GET", JANE, "watch", PODS), "", None),
        (RequestInfo("POST", JANE, "create", PODS, "shop", "p", "exec"), "", "RequestResponse"),
        (RequestInfo("GET", JANE, "get", PODS, "shop", "p"), "", "Metadata"),
        (RequestInfo("PUT", JANE, "update", DEPLOYMENTS, "shop", "d"), "", "Request"),
        (RequestInfo("PUT", JANE, "update", DEPLOYMENTS, "other", "d"), "", "Metadata"),
        (RequestInfo("GET", JANE, "get", CONFIG_MAPS, "shop", "leader"), "", None),
        (RequestInfo("GET", JANE, "get", CONFIG_MAPS, "shop", "other"), "", "Metadata"),
    ],
)
def test_first_matching_audit_rule_wins(tmp_path: Path, seen: RequestInfo, path: str, level: str | None) -> None:
    file = tmp_path / "policy.yaml"
    file.write_text(POLICY)
    rule = read_policy(file).rule(seen, path)
    assert (rule.level if rule else None) == level


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("rules: [{level: Much}]", r"\$\.rules\[0\]\.level"),
        ("rules: [{level: None, user: [a]}]", "unknown field `user`"),
        ("rules: {", "policy.yaml"),
        ("{}", "rules"),
    ],
)
def test_invalid_audit_policy_is_reported(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "policy.yaml"
    file.write_text(text)
    with pytest.raises(StartupError, match=message):
        read_policy(file)
