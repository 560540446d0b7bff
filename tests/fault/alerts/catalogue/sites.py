"""Faults that only visitors notice."""

from __future__ import annotations

import time

from tests.fault.alerts.catalogue.fault import EVERYTHING, Steps, fault
from tests.fault.alerts.site import Site
from tests.fault.alerts.visitors import PAGE, STATUS, open_sites, visiting
from tests.waiting import eventually

_SECONDS_WELL = 30


# It runs alone, because the faults of hosts would hit the Ingress proxy too.
@fault("SiteFailing", EVERYTHING, says="server error", deadline=360)
def ready_pods_answer_500(site: Site, namespace: str) -> Steps:
    def is_resolved() -> bool:
        return any(message.resolved and "SiteFailing" in message.subject for message in site.inbox.messages(repaired))

    open_sites(site, namespace, "shop")
    with visiting(site, "shop", PAGE, 0.5):
        time.sleep(_SECONDS_WELL)
        site.sh(f"kubectl -n {namespace} exec deployment/app -- sh -c 'echo 500 >{STATUS}'")
        yield None
        repaired = time.monotonic()
        site.sh(f"kubectl -n {namespace} exec deployment/app -- sh -c 'echo 200 >{STATUS}'")
        # Deleting the site would resolve it in any case.
        eventually(is_resolved, timeout=180, interval=1)
    site.sh(f"kubectl delete namespace {namespace}")
