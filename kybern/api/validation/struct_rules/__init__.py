"""Tables of rules by struct, keyed by the names of the published definitions. `structs` applies them.

Counterpart: Kubernetes' declarative validation (validation-gen).
"""

from __future__ import annotations

from kybern.api.validation.checks import FieldRules, FixedFields, StructRules
from kybern.api.validation.struct_rules import admission, cluster, devices, network, pods, sizes, storage, workloads

_MODULES = (admission, cluster, devices, network, pods, sizes, storage, workloads)

FIELDS: FieldRules = {name: rules for module in _MODULES for name, rules in module.FIELDS.items()}
WHOLE: StructRules = {
    name: tuple(check for other in _MODULES for check in other.WHOLE.get(name, ()))
    for module in _MODULES
    for name in module.WHOLE
}
FIXED: FixedFields = {name: fields for module in _MODULES for name, fields in module.FIXED.items()}
