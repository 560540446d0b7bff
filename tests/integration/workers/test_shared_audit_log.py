"""Several writers of one audit log."""

import json
from contextlib import closing

from kybern.clock import SystemClock
from kybern.config.models import Audit
from master.apiserver.audit import AuditExchange, AuditLog
from master.apiserver.request_info import RequestInfo


def test_rotation_by_either_writer_loses_no_event_and_keeps_files_full(tmp_path):
    (tmp_path / "policy.yaml").write_text("rules: [{level: Metadata}]")
    config, clock = Audit(tmp_path / "policy.yaml", tmp_path / "audit.log", max_megabytes=1), SystemClock()
    with closing(AuditLog(config, clock, shared=True)) as one, closing(AuditLog(config, clock, shared=True)) as other:
        for number in range(350):
            exchange = AuditExchange(f"/{number}/{'x' * 10_000}", [], "", clock.now())
            (one, other)[number % 2].write(RequestInfo("GET"), exchange)
    files = sorted(tmp_path.glob("audit.log*"))
    uris = [json.loads(line)["requestURI"] for file in files for line in file.read_text().splitlines()]
    assert sorted(int(uri.split("/")[1]) for uri in uris) == list(range(350))
    assert len(files) == 4
