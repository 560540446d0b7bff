"""Tables of rules by struct, keyed by the names of the published definitions. `structs` applies them."""

from __future__ import annotations

from kybern.api.validation.checks import FieldRules, FixedFields, StructRules
from kybern.api.validation.struct_rules import admission, cluster, devices, network, pods, storage, workloads

_MODULES = (admission, cluster, devices, network, pods, storage, workloads)

FIELDS: FieldRules = {name: rules for module in _MODULES for name, rules in module.FIELDS.items()}
WHOLE: StructRules = {name: rules for module in _MODULES for name, rules in module.WHOLE.items()}
FIXED: FixedFields = {name: fields for module in _MODULES for name, fields in module.FIXED.items()}
