"""An application behind Ingresses, and its visitors."""

from __future__ import annotations

import contextlib
import http.client
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

from tests.fault.alerts.site import Site, deployment, service, shell
from tests.waiting import eventually

# PAGE answers with the status that the file STATUS holds, and ERROR with 500. Other paths get 404.
PAGE, ERROR, STATUS = "/cgi-bin/page", "/cgi-bin/error", "/dev/shm/status"
_SERVER = rf"""mkdir /www/cgi-bin; cd /www/cgi-bin; echo 200 >{STATUS}
printf '#!/bin/sh\necho "HTTP/1.0 $(cat {STATUS}) Answer"; echo\n' >page
printf '#!/bin/sh\necho "HTTP/1.0 500 Answer"; echo\n' >error
chmod +x *; sleep $DELAY; exec httpd -f -p 8080 -h /www"""


def application(delay: int = 0) -> dict[str, Any]:
    """The Deployment `app`. Its only pod ends before the next one starts, which is ready after `delay` seconds."""
    probe = {"tcpSocket": {"port": 8080}, "periodSeconds": 2}
    document = deployment(shell(_SERVER, env=[{"name": "DELAY", "value": str(delay)}], readinessProbe=probe), 1)
    document["spec"]["strategy"] = {"type": "Recreate"}
    return document


def open_sites(site: Site, namespace: str, *names: str) -> None:
    """Serve the application at `NAME.example` for each name, and wait until those answer."""
    site.apply(namespace, application(), service())
    site.rolled_out(namespace)
    for name in names:
        site.sh(f"kubectl -n {namespace} create ingress {name} --rule='{name}.example/*=app:8080'")
    eventually(lambda: all(visit(site, name, PAGE) == 200 for name in names), timeout=120, interval=1)


def visit(site: Site, name: str, path: str) -> int:
    """The status of the answer, or 0 if there is none."""
    with contextlib.closing(http.client.HTTPConnection(str(site.lab.subnet.host("n1")), timeout=10)) as connection:
        try:
            connection.request("GET", path, headers={"Host": f"{name}.example"})
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return 0


@contextlib.contextmanager
def visiting(site: Site, name: str, path: str, interval: float) -> Iterator[Counter[int]]:
    """Visit a page again and again meanwhile. Yields how often each status has come."""
    statuses, done = Counter[int](), threading.Event()

    def keep_visiting() -> None:
        while not done.wait(interval):
            statuses[visit(site, name, path)] += 1

    thread = threading.Thread(target=keep_visiting)
    thread.start()
    try:
        yield statuses
    finally:
        done.set()
        thread.join()
