"""`kybern cluster replace-ca` on folders. tests/fault/ca_replacement runs it on a cluster."""

from __future__ import annotations

import itertools

import pytest

from cli.cluster.keys import ca_files
from kybern import pki
from kybern.bootstrap import ca_replacement, host_files, membership, saved_files
from kybern.bootstrap.ca_replacement import Replacement, Stage
from kybern.config.loading import load
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from master.auth.token_keys import TokenKeyFiles
from master.health.ca_replacement import replacement_findings
from tests.unit.cli.cluster.keys.site import ADDRESSES, MASTERS, KilledError, Site

KEYS = ("ca.crt", "ca.key", "store-ca.crt", "store-ca.key", "service-account.key")


def record(site: Site, master: str = "m1") -> Replacement:
    replacement = ca_replacement.read(site.root / master / "pki")
    assert replacement is not None
    return replacement


def assert_all_trust_each_other(site: Site) -> None:
    for owner, name, ca in (
        *((master, name, ca) for master in MASTERS for name, ca in (("master", "ca"), ("store", "store-ca"))),
        ("m2", "node", "ca"),
        ("n1", "node", "ca"),
    ):
        for peer in ADDRESSES if ca == "ca" else MASTERS:
            own = site.layout(owner)
            pki.check_files(own.cert(name), own.key(name), site.layout(peer).cert(ca), pki.utc_now())
    keys = [TokenKeyFiles(site.layout(master).key("service-account")).current() for master in MASTERS]
    for signer, verifier in itertools.product(keys, keys):
        assert signer.signing.public_key() in [k.public_key() for k in (verifier.accepted, verifier.retiring) if k]


@pytest.mark.slow
def test_the_cluster_stays_whole_through_a_kill_after_every_change(site: Site) -> None:
    old, seen, ids = {name: site.file("m1", name) for name in KEYS}, set[tuple[Stage, str]](), set[str]()

    def kill_once(change: str) -> None:
        point = (record(site).stage, change)
        ids.add(record(site).id)
        if point not in seen and point != (Stage.FINISHED, "enter-stage m2"):
            seen.add(point)
            assert_all_trust_each_other(site)
            raise KilledError

    site.after_change = kill_once
    site.replace_cas()
    assert len(ids) == 1
    assert {
        (stage, f"restart {m}") for stage in (Stage.REFUSE_OLD_CAS, Stage.REFUSE_OLD_TOKENS) for m in MASTERS
    } <= seen
    assert (Stage.REFUSE_OLD_TOKENS, "delete-ways-in m1") in seen
    everything = b"".join(path.read_bytes() for path in site.root.glob("*/pki/*"))
    assert not [name for name, data in old.items() if data in everything]
    assert all(site.file("m1", name) == site.file("m2", name) for name in KEYS)
    assert not record(site).new
    assert not replacement_findings(record(site), site.ready)
    membership.renew(site.root / "m2", pki.utc_now())
    assert_all_trust_each_other(site)


def test_neither_a_bundle_nor_a_backup_has_new_keys_while_old_credentials_work(site: Site) -> None:
    config = load(site.root / "m1/master.yaml", MasterConfig)
    backup = saved_files.collect(config)

    def check(change: str) -> None:
        if change == "write n1" and record(site).stage <= Stage.REFUSE_OLD_TOKENS:
            assert saved_files.collect(config) == backup
            assert replacement_findings(record(site), site.ready)
            with pytest.raises(UserError, match="being replaced"):
                membership.node_bundle(site.root / "m1", "n2", "192.0.2.4", pki.utc_now())

    site.after_change = check
    site.replace_cas()
    assert saved_files.collect(config)["pki/ca.key"] != backup["pki/ca.key"]


def test_a_node_that_is_off_catches_up_without_another_replacement(site: Site) -> None:
    site.unreachable, site.ready = {"n1"}, {"n1": False}
    site.replace_cas()
    ca = site.file("m1", "ca.crt")
    assert "n1" in replacement_findings(record(site), site.ready)[0].cause
    # It may also join again, or be deleted.
    assert host_files.belongs_to(site.root / "n1", ca, ())
    assert not replacement_findings(record(site), {"n1": True})
    assert not replacement_findings(record(site), {})
    with pytest.raises(UserError, match="still waits for n1"):
        site.replace_cas()
    site.unreachable, site.versions["n1"] = set(), "0.2.0+older"
    site.replace_cas()
    assert site.file("n1", "ca.crt") == site.file("m1", "ca.crt") == ca
    assert_all_trust_each_other(site)
    assert not replacement_findings(record(site, "m2"), site.ready)


def test_a_machine_whose_node_was_deleted_gets_no_certificate(site: Site) -> None:
    before, site.ready = site.file("n1", "node.crt"), {}
    site.replace_cas()
    assert site.file("n1", "node.crt") == before


def test_a_node_gets_no_certificate_for_a_masters_address(site: Site) -> None:
    with pytest.raises(UserError, match="claims the API's address"):
        ca_files.files_of_nodes(site.root / "m1", {"n1": MASTERS["m2"]}, pki.utc_now())


def test_a_cluster_that_is_unfit_is_not_changed(site: Site) -> None:
    for host, refusal in (("m2", "every master must take part"), ("n1", "would be cut off")):
        site.unreachable = {host}
        with pytest.raises(UserError, match=refusal):
            site.replace_cas()
    site.unreachable, site.versions["n1"] = set(), "0.2.0+older"
    with pytest.raises(UserError, match="n1 has Kybern"):
        site.replace_cas()
    path = site.root / "m2/master.yaml"
    path.write_text(path.read_text().replace("store-client.crt", "etcd.crt"))
    with pytest.raises(UserError, match="store_tls in master"):
        site.replace_cas()
    assert not list(site.root.glob(f"*/pki/{ca_replacement.FILE_NAME}"))


def test_the_accounts_are_named_before_the_question_and_each_gets_its_command(site: Site) -> None:
    site.accounts = ["ada", "default/ci"]
    site.replace_cas()
    named = site.said.index("These accounts will need new kubeconfigs: ada, default/ci.")
    assert named < site.said.index("Step 1 of 6: Trusting the new CAs.")
    assert {"  kybern user renew ada --force", "  kybern user renew default/ci --force"} <= set(site.said)
