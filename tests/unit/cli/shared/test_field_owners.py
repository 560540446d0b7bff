"""After a stop or a start, each field belongs to whom it would belong without it."""

from cli.shared.field_owners import without_manager
from kybern.document import Document

REPLICAS: Document = {"f:spec": {"f:replicas": {}}}
IMAGE: Document = {"f:spec": {"f:image": {}}}
BOTH: Document = {"f:spec": {"f:replicas": {}, "f:image": {}}}
NOTE: Document = {"f:metadata": {"f:annotations": {".": {}, "f:stopped": {}}}}


def entry(manager, fields, operation="Update"):
    return {"manager": manager, "operation": operation, "fieldsV1": fields}


def test_a_field_returns_to_the_manifest():
    before = [entry("project", BOTH, "Apply")]
    after = [entry("project", IMAGE, "Apply"), entry("stopper", REPLICAS | NOTE)]
    assert without_manager("stopper", after, before) == before


def test_a_manager_that_had_only_this_field_gets_its_entry_back():
    before = [entry("project", IMAGE, "Apply"), entry("kubectl", REPLICAS)]
    after = [entry("project", IMAGE, "Apply"), entry("stopper", REPLICAS)]
    assert without_manager("stopper", after, before) == before


def test_a_field_that_somebody_has_edited_since_stays_theirs():
    before = [entry("project", BOTH, "Apply")]
    after = [entry("kubectl", IMAGE), entry("stopper", REPLICAS)]
    assert without_manager("stopper", after, before) == [entry("kubectl", IMAGE), entry("project", REPLICAS, "Apply")]


def test_a_manager_of_other_fields_below_the_same_key_gets_nothing():
    before = [entry("kubectl", IMAGE)]
    assert without_manager("stopper", [entry("stopper", REPLICAS)], before) == []
