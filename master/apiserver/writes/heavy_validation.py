"""Runs potentially slow validation, off the event loop when necessary."""

from __future__ import annotations

from functools import partial

from kybern.api import cel, errors
from kybern.api.errors import Cause, CauseType
from kybern.api.resources import Resource
from kybern.document import Document


async def check(resource: Resource, new: Document, old: Document | None) -> None:
    """Validate the next state of an object against its kind's expensive rules.

    Raises:
        StatusError: 422 when it breaks one, or when they cost too much.
    """
    rules = resource.definition.costly_rules
    if rules is None:
        return
    try:
        causes = await cel.run_evaluation(partial(rules, new, old))
    except cel.BudgetError:
        text = "validation failed due to running out of cost budget, no further validation rules will be run"
        causes = [Cause("<nil>", f'Invalid value: "object": {text}', CauseType.INVALID)]
    if causes:
        raise errors.invalid(resource.kind, resource.group, str(new["metadata"].get("name") or ""), causes)
