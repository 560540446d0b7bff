"""The short form of `python -m tests.fault.isolation`, and its generator."""

from __future__ import annotations

import pytest

from kybern.api.resources import BUILT_IN
from master.auth.default_roles import default_objects
from tests.fault.isolation import extremes
from tests.fault.isolation.objects import KINDS
from tests.fault.isolation.run import own_lab, run

# A tenth of the largest sizes, so that all kinds take half a minute.
SHORT_BYTES = extremes.MAX_BYTES // 10


def test_cases_cover_every_kind_that_edit_may_create() -> None:
    (role,) = (s.document for s in default_objects() if s.document["metadata"]["name"] == "system:aggregate-to-edit")
    rules = [rule for rule in role["rules"] if "create" in rule["verbs"]]
    allowed = {(group, plural) for rule in rules for group in rule["apiGroups"] for plural in rule["resources"]}
    served = {(resource.group, resource.plural) for resource in BUILT_IN}
    assert {(kind.group, kind.plural) for kind in KINDS} == allowed & served


@pytest.mark.lab
def test_extreme_objects_of_one_tenant_do_not_stop_another() -> None:
    with own_lab() as lab:
        report = run(lab, [extremes.case(1, number, SHORT_BYTES) for number in range(len(KINDS))])
    print(report)
    assert not report.failures
    assert len(report.accepted) == len(KINDS)
    assert not report.long_stalls()
