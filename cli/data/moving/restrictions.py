"""Keeps an import from opening an Ingress to everybody when its annotations restrict access. Pure.

Most Ingress controllers ignore the annotations of other controllers, and would serve such an Ingress without its
restriction. Kybern's controller instead answers 403 for a rule whose restriction it does not implement.
"""

from __future__ import annotations

from collections.abc import Iterator

from cli.data.moving.classes import Classes
from kybern.api import wellknown
from kybern.api.records.ingress.ingress_annotations import NGINX, options_of
from kybern.backups.cluster_state import Stored
from kybern.errors import UserError
from kybern.formatting import several

BUILT_IN = "kybern"


def of(one: Stored) -> list[str]:
    """Return the keys of the annotations with which an Ingress may restrict access. Other objects have none."""
    annotations = one.annotations if one.plural == "ingresses" else {}
    return [key for key, value in sorted(annotations.items()) if options_of({key: value}).guarded]


def class_of(ingress: Stored) -> str:
    """Return the class that an Ingress names, or an empty string."""
    return str(ingress.spec.get("ingressClassName") or ingress.annotations.get(wellknown.ANNOTATION_INGRESS_CLASS, ""))


def check(one: Stored, target: Classes, *, is_kybern: bool) -> Iterator[str]:
    """Check that an Ingress keeps its restrictions at the target, and yield a warning if Kybern will answer 403.

    Call this before the Ingress's class is mapped to the target's.

    Raises:
        UserError: when a controller that nobody has chosen would get its restrictions.
    """
    if not (keys := of(one)):
        return
    old = class_of(one)
    new = target(old) if old or old in target.given else target.default
    if is_kybern and new in (BUILT_IN, ""):
        # Annotations of ingress-nginx get no warning: only a node can tell which it supports, and `kybern why` reports
        # that.
        if lacking := [key for key in options_of(one.annotations).unsupported if not key.startswith(NGINX)]:
            yield f"warning: {one} will answer 403, because Kybern lacks the restriction in {several(lacking)}"
    elif old not in target.given and (new != old or not old):
        problem = f"{one} restricts access with {several(keys)}, which the target's controller may ignore"
        hint = (
            f"if it reads that, or you have changed the manifest to suit it, add {target.option} {old}={new or 'CLASS'}"
        )
        raise UserError(f"nothing was changed: {problem}", hint)
