"""The id of a cluster in its CAs."""

from __future__ import annotations

from kybern import pki


def test_the_cluster_id_survives_every_replacement_of_the_ca() -> None:
    now = pki.utc_now()
    first = pki.new_ca("ca", now)
    second = pki.new_ca("ca", now, replaces=first.cert)
    third = pki.new_ca("ca", now, replaces=second.cert)
    assert pki.cluster_ids(second.cert_pem + third.cert_pem) == {pki.cluster_id(first.cert)}
    assert second.cert.subject != third.cert.subject
    assert pki.cluster_id(pki.new_ca("ca", now).cert) != pki.cluster_id(first.cert)
    assert not pki.cluster_ids(b"junk")
