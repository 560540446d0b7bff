"""The functions that expressions may call: CEL's own, and those that Kubernetes adds."""

from kybern.api.cel.functions import access, lists, network, quantities, standard, texts, versions
from kybern.api.cel.functions.signatures import NAMESPACES, Functions, Overload, no_overload, read

__all__ = ["ADDED", "KNOWN", "NAMESPACES", "Functions", "Overload", "no_overload"]

# Kubernetes' additions, which must be declared to the type checker.
_TABLES = (texts, lists, network, quantities, versions, access)
ADDED: Functions = read(table.FUNCTIONS for table in _TABLES)
KNOWN: Functions = {**ADDED, **read((standard.FUNCTIONS,))}
