"""Rules that belong to a struct, wherever it occurs: a seccomp profile is checked alike in a Pod and in a CronJob.

The rules are a table (`struct_rules`). A kind's schema says where they apply, so only those places are visited.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from kybern.api.schema import Schema
from kybern.api.validation.checks import Check
from kybern.api.validation.field import IMMUTABLE, Causes, invalid
from kybern.api.validation.struct_rules import FIELDS, FIXED, WHOLE


@dataclass(slots=True)
class _Plan:
    """The checks for a value, or for each item of a list."""

    checks: tuple[Check, ...] = ()
    fixed: tuple[str, ...] = ()
    below: dict[str, _Plan] = field(default_factory=dict)


def validate(schema: Schema, new: Mapping[str, Any], old: Mapping[str, Any] | None, out: Causes) -> None:
    """Validate the structs of an object. Unchanged values pass, so stored objects stay writable."""
    _visit(_plan_of_kind(schema), new, old, "", out)


def _visit(plan: _Plan, new: Any, old: Any, path: str, out: Causes) -> None:
    if type(new) is list:
        for index, item in enumerate(new):
            was = old[index] if old and index < len(old) else None
            if item != was:
                _visit(plan, item, was, f"{path}[{index}]", out)
        return
    for check in plan.checks:
        check(new, path, out)
    prefix = f"{path}." if path else ""
    if old is not None:
        out += [invalid(prefix + key, new.get(key), IMMUTABLE) for key in plan.fixed if new.get(key) != old.get(key)]
    for key in new if plan.below else ():
        if key in plan.below and new[key] not in (None, was := old.get(key) if old else None):
            _visit(plan.below[key], new[key], was, prefix + key, out)


@cache
def _plan_of_kind(schema: Schema) -> _Plan:
    return _plan(schema)


_plans: dict[str, _Plan] = {}


def _plan(schema: Schema) -> _Plan:
    schema = schema.items or schema
    plan = _plans.get(schema.definition)
    if plan is None:
        name = schema.definition.removeprefix("io.k8s.api.")
        # Entered before its fields: a definition may contain itself.
        plan = _plans[schema.definition] = _Plan(WHOLE.get(name, ()), FIXED.get(name, ()))
        for key, child in schema.properties.items():
            inner = _plan(child)
            if check := FIELDS.get(name, {}).get(key):
                inner = _Plan((check, *inner.checks), inner.fixed, inner.below)
            if key != "status" and (inner.checks or inner.fixed or inner.below):
                plan.below[key] = inner
    return plan
