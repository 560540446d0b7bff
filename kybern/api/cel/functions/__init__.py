"""The functions that expressions may call: CEL's own, and those that Kubernetes adds.

Counterpart: cel-go's standard library and k8s.io/apiserver/pkg/cel/library.
"""

from kybern.api.cel.functions import authorizer, lists, network, quantities, semver, standard, strings
from kybern.api.cel.functions.signatures import NAMESPACES, Functions, Overload, no_overload, read

__all__ = ["ADDED", "KNOWN", "NAMESPACES", "Functions", "Overload", "no_overload"]

# Kubernetes' additions, which must be declared to the type checker.
_TABLES = (strings, lists, network, quantities, semver, authorizer)
ADDED: Functions = read(table.FUNCTIONS for table in _TABLES)
KNOWN: Functions = {**ADDED, **read((standard.FUNCTIONS,))}
