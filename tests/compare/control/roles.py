"""Compares the default cluster roles by their decisions, since the same rights can be written in many ways."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product

from kybern.api import resources
from kybern.document import Document

_PLACES = [(r, s) for r in resources.BUILT_IN for s in ("", *(s.name for s in r.subresources))]


def rights(role: Document) -> dict[str, str]:
    """The verbs that a cluster role grants on each resource and subresource that Kybern serves."""
    rules: Iterable[Document] = (r for r in role.get("rules") or () if "resources" in r and "resourceNames" not in r)
    given = {one for rule in rules for one in product(rule["verbs"], rule["apiGroups"], rule["resources"])}
    granted = {}
    for resource, sub in _PLACES:
        names = f"{resource.plural}/{sub}".rstrip("/"), f"*/{sub}", "*"
        places = list(product((resource.group, "*"), names))
        verbs = [v for v in resources.ALL_VERBS if any((w, *place) in given for w in (v, "*") for place in places)]
        if verbs:
            granted[f"{resource}/{sub}".rstrip("/")] = " ".join(verbs)
    return granted
