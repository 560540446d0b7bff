"""What the settings of an older cluster become. The files are as the releases wrote them."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from cli.cluster.fleet.upgrades.legacy_settings import changing
from kybern.bootstrap.cluster_file import parse_settings
from kybern.config import legacy_defaults, settings
from kybern.config.models import Cluster

KEPT = {"image_keep_last": 5000, "leftover_days": 36_500, "public_addresses": "never", "ingress_ipv6": False}
OF_0_3: dict[str, Any] = {"trusted_networks": []}
OF_0_4 = OF_0_3 | {
    "volume_backup_pause": "auto",
    "tenant_placement": "strict",
    "pod_confinement": "docker",
    "max_token_ttl": 31_536_000.0,
    "image_keep_last": 10,
    "leftover_days": 90,
    "public_addresses": "auto",
}
OF_0_6 = OF_0_4 | {"ingress_ipv6": True}


def without(file, name):
    return {key: value for key, value in file.items() if key != name}


def test_a_new_cluster_has_the_defaults_of_the_model():
    assert parse_settings([]) == Cluster() == msgspec.convert(OF_0_6, Cluster)


@pytest.mark.parametrize(
    ("file", "stored", "expected"),
    [
        ({}, {}, KEPT),
        (OF_0_3, {}, KEPT),
        (OF_0_4, {}, {"ingress_ipv6": False}),
        (OF_0_6, {}, {}),
        # What a user has set stays, whether with `config set`, in the file or with `init --set`.
        ({}, {"max_token_ttl": 0, "image_keep_last": 10}, KEPT | {"max_token_ttl": 0, "image_keep_last": 10}),
        ({"leftover_days": 90}, {}, without(KEPT, "leftover_days")),
        (without(OF_0_6, "volume_backup_pause"), {}, {"volume_backup_pause": "never"}),
        (without(OF_0_4, "trusted_networks"), {}, {"trusted_networks": ["0.0.0.0/0", "::/0"], "ingress_ipv6": False}),
        # Nodes' files lack these.
        (OF_0_6 | {"pod_confinement": "runtime"}, {}, {"pod_confinement": "runtime"}),
        (
            OF_0_6 | {"public_address_of": {"n1": "none", "n2": "none"}},
            {"public_address_of": {"n2": ""}},
            {"public_address_of": {"n1": "none", "n2": ""}},
        ),
        (OF_0_6, {"public_addresses": "undecided"}, {"public_addresses": "never"}),
        (OF_0_6, {"pod_confinement": "undecided"}, {"pod_confinement": "runtime"}),
    ],
)
def test_stored_settings_after_the_migration(file, stored, expected):
    assert legacy_defaults.migrated(file, stored) == expected
    assert legacy_defaults.migrated(file, expected) == expected
    settings.overlay(Cluster(), expected)


def test_the_dry_run_names_only_the_settings_that_change():
    old = {**legacy_defaults.REPLACED, "pod_confinement": "undecided"}
    assert changing(old, {}, {}) == changing({}, {}, {}) == list(old)
    assert changing(old | OF_0_3, OF_0_3, {"max_token_ttl": 0}) == [
        "volume_backup_pause",
        "tenant_placement",
        "pod_confinement",
    ]
    assert changing(OF_0_6 | {"max_token_ttl": 0}, without(OF_0_6, "max_token_ttl"), {}) == []
    assert changing(OF_0_6, {}, {}) == [], "the cluster has had the migration"
