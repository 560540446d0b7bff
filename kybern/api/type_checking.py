"""Checks the expressions of a ValidatingAdmissionPolicy against the schemas of the kinds that it matches.

The results are only warnings. A value whose type a schema leaves open is treated as dynamic and never causes one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kybern.api import cel
from kybern.api.cel import CompileError, Declared
from kybern.api.custom.structural import EMBEDDED, PRESERVES
from kybern.api.kind import Resource
from kybern.api.schema import definitions
from kybern.api.validation.admission.expressions import VARIABLES

JsonSchema = Mapping[str, Any]

_DYNAMIC = {"x-kubernetes-int-or-string": True}
_COMMON_FIELDS = {
    "apiVersion": {"type": "string"},
    "kind": {"type": "string"},
    "metadata": {"$ref": "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"},
}


def built_in_schema(resource: Resource) -> JsonSchema:
    """The published schema of a built-in kind."""
    return definitions.read(definitions.name_of_kind(resource.group, resource.version, resource.kind))


def warnings(
    validations: Sequence[Mapping[str, str]], kinds: Mapping[Resource, JsonSchema], parameters: JsonSchema | None
) -> list[dict[str, str]]:
    """The policy's `status.typeChecking.expressionWarnings`."""
    objects = {resource: _declared(schema) for resource, schema in kinds.items()}
    params = _declared(parameters) if parameters else None
    return [
        {"fieldRef": f"spec.validations[{index}].{field}", "warning": text}
        for index, validation in enumerate(validations)
        for field, result in (("expression", "bool"), ("messageExpression", "string"))
        if validation.get(field) and (text := "\n".join(_errors(validation[field], result, objects, params)))
    ]


def _errors(text: str, result: str, objects: Mapping[Resource, Declared], params: Declared | None) -> Iterator[str]:
    for resource, declared in objects.items():
        variables = {**VARIABLES, "object": declared, "oldObject": declared, "params": params}
        try:
            cel.compile_expression(text, variables, result)
        except CompileError as error:
            yield f"{resource.group}/{resource.version}, Kind={resource.kind}: {error}\n"


def _declared(schema: JsonSchema) -> Declared:
    return Declared(_types({**schema, EMBEDDED: True}, ()))


def _types(schema: JsonSchema, parents: tuple[str, ...]) -> JsonSchema:
    """A schema reduced to its types, with references resolved."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return _DYNAMIC if name in parents else _types(definitions.read(name), (*parents, name))
    kind = schema.get("type")
    if isinstance(kind, list):
        kind = next(member for member in kind if member != "null")
    if kind == "array":
        return {"type": kind, "items": _types(schema.get("items") or {}, parents)}
    if isinstance(values := schema.get("additionalProperties"), Mapping):
        return {"type": kind, "additionalProperties": _types(values, parents)}
    if schema.get("properties") and not schema.get(PRESERVES):
        fields = {**schema["properties"], **(_COMMON_FIELDS if schema.get(EMBEDDED) else {})}
        return {"type": "object", "properties": {name: _types(member, parents) for name, member in fields.items()}}
    # Policies see plain JSON: a time is a string, and a `number` may be an int or a double.
    return {"type": kind} if kind in ("string", "integer", "boolean") else _DYNAMIC
