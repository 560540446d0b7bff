"""`kybern status` against a master that answers too late."""

import contextlib
import socket
import threading

from cli.util import findings
from kybern.client.kubeconfig import Access

HEALTHY = b'HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\n{"findings":[]}'


def test_a_master_that_is_too_slow_is_a_finding_after_the_checks_own_time_limit(monkeypatch):
    monkeypatch.setattr(findings, "_CHECK_TIMEOUT", 0.2)
    has_given_up = threading.Event()

    def answer_late(server):
        with server.accept()[0] as connection, contextlib.suppress(OSError):
            if not has_given_up.wait(20):
                connection.sendall(HEALTHY)

    with socket.create_server(("127.0.0.1", 0)) as server:
        master = threading.Thread(target=answer_late, args=(server,), daemon=True)
        master.start()
        report = findings.report_for(Access(f"http://127.0.0.1:{server.getsockname()[1]}", direct=True))
        has_given_up.set()
    (finding,) = report.findings
    assert (finding.reason, report.complete) == ("NotChecked", False)
    assert "no answer in time" in finding.cause
