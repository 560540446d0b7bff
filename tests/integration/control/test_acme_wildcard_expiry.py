"""What `kybern why` says about a host for which a wildcard's certificate stands in."""

from __future__ import annotations

from base64 import b64encode
from datetime import timedelta

import msgspec
import pytest

from kybern import pki
from kybern.api import resources
from kybern.api.types import acme
from kybern.clock import run_virtual
from tests.integration.control.findings import Checked
from tests.integration.control.served import serving
from tests.unit.master.cluster import NAMESPACE

HOST, WILD = "x.a.org", "*.a.org"


@pytest.mark.parametrize("expired", [HOST, WILD])
def test_the_certificate_of_the_wildcard_counts_and_not_the_earlier_one_of_the_host(expired: str) -> None:
    async def scenario() -> None:
        async with serving() as world:
            issued, home = world.clock.now() - timedelta(days=9), acme.TABLE.namespace
            for name in (HOST, WILD):
                lifetime = timedelta(days=5 if name == expired else 90)
                pair = pki.issue(pki.new_ca("ca", issued), pki.Identity("shop"), issued, lifetime=lifetime)
                metadata, data = {"name": acme.secret_of(name).name}, {"tls.crt": b64encode(pair.cert_pem).decode()}
                await world.client.create(resources.SECRETS, {"metadata": metadata, "data": data}, home)
            table = acme.AcmeTable(wildcards={WILD: acme.HostState(issued=True)}, covered={HOST: WILD})
            stored = {"metadata": {"name": acme.TABLE.name}, "data": {acme.ENTRY: msgspec.json.encode(table).decode()}}
            await world.client.create(resources.CONFIG_MAPS, stored, home)
            other = {"metadata": {"name": "other"}, "spec": {"controller": "example.org/other"}}
            await world.client.create(resources.INGRESS_CLASSES, other)
            ingress = {"metadata": {"name": "shop"}, "spec": {"ingressClassName": "other", "rules": [{"host": HOST}]}}
            await world.client.create(resources.INGRESSES, ingress, NAMESPACE)
            finding = (await Checked(world).why(resources.INGRESSES, "shop")).finding
            assert (finding is not None and finding.reason == "CertificateExpired") == (expired == WILD)

    run_virtual(scenario())
