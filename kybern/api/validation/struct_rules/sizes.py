"""Limits on the structs that the scheduler, controllers and nodes walk on their event loops."""

from __future__ import annotations

import msgspec

from kybern.api.decoding import has_more_values
from kybern.api.errors import Cause, CauseType
from kybern.api.field_errors import Causes
from kybern.api.validation.checks import Check, FieldRules, FixedFields, Struct, StructRules

# Large pod specs in public manifests have some hundred.
MAX_POD_SPEC_VALUES = 20_000
MAX_SELECTOR_VALUES = 5_000
# Admission copies them into every pod of the account.
MAX_PULL_SECRET_VALUES = 2_000


def _at_most(limit: int) -> Check:
    def check(value: Struct, path: str, out: Causes) -> None:
        if has_more_values(msgspec.json.encode(value), limit):
            # Without the count, so that a stored object that is too large can still be changed.
            message = f"Too long: may not have more than {limit} values (fields and list items, at any depth)"
            out.append(Cause(path, message, CauseType.TOO_LONG))

    return check


def _field(name: str, limit: int) -> Check:
    check = _at_most(limit)
    return lambda struct, path, out: check(struct.get(name), f"{path}.{name}".lstrip("."), out)


FIELDS: FieldRules = {}
WHOLE: StructRules = {
    "core.v1.PodSpec": (_at_most(MAX_POD_SPEC_VALUES),),
    "meta.v1.LabelSelector": (_at_most(MAX_SELECTOR_VALUES),),
    "core.v1.ReplicationControllerSpec": (_field("selector", MAX_SELECTOR_VALUES),),
    "core.v1.ServiceSpec": (_field("selector", MAX_SELECTOR_VALUES),),
    "core.v1.ServiceAccount": (_field("imagePullSecrets", MAX_PULL_SECRET_VALUES),),
}
FIXED: FixedFields = {}
