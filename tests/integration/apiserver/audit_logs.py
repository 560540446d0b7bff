"""An audit log for a test's API server, and its events."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path
from typing import Any

from kybern.clock import SystemClock
from kybern.config.models import Audit
from master.apiserver.audit import AuditLog

MAPS = "/api/v1/namespaces/default/configmaps"


def audit_log(folder: Path, level: str) -> closing[AuditLog]:
    (folder / "policy.yaml").write_text(f"rules: [{{level: None, users: [quiet]}}, {{level: {level}}}]")
    return closing(AuditLog(Audit(policy=folder / "policy.yaml", log=folder / "audit.log"), SystemClock()))


def events(folder: Path) -> list[Any]:
    return [json.loads(line) for line in (folder / "audit.log").read_text().splitlines()]
