"""Generates `protobuf.json` from the Go types in Kubernetes' own programs.

    python -m kybern.api.data.generate [--check] KUBECTL KUBE_APISERVER

Kubernetes generates its .proto files from the same types. Their tags give the field numbers, and also what .proto files
leave out: the JSON names and the marks (see `kybern.api.protobuf`). Each package is read from the first program that
has it; kubectl lacks only apiextensions and apiregistration.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterable
from pathlib import Path

from kybern.api.data import go_types
from kybern.api.data.go_types import GoType, Program, StructField

# By JSON name: number, type and at most one mark.
Message = dict[str, list[int | str]]

TABLE = Path(__file__).with_name("protobuf.json")

_GROUP_VERSIONS = (
    "admission/v1", "admissionregistration/v1", "apidiscovery/v2", "apps/v1", "authentication/v1", "authorization/v1",
    "autoscaling/v1", "autoscaling/v2", "batch/v1", "certificates/v1", "coordination/v1", "core/v1", "discovery/v1",
    "events/v1", "flowcontrol/v1", "networking/v1", "node/v1", "policy/v1", "rbac/v1", "resource/v1", "scheduling/v1",
    "storage/v1", "storagemigration/v1",
)  # fmt: skip
# Go's import paths, and the prefixes of their messages in the table.
_PACKAGES = {
    **{f"k8s.io/api/{path}": path.replace("/", ".") for path in _GROUP_VERSIONS},
    "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1": "apiextensions.v1",
    "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1": "apiregistration.v1",
    "k8s.io/apimachinery/pkg/api/resource": "api.resource",
    "k8s.io/apimachinery/pkg/apis/meta/v1": "apis.meta.v1",
    "k8s.io/apimachinery/pkg/runtime": "runtime",
    "k8s.io/apimachinery/pkg/util/intstr": "util.intstr",
}
# Not served, but served types refer to some of its types.
_REFERENCED_PACKAGES = {"k8s.io/api/scheduling/v1alpha3": "scheduling.v1alpha3"}
_SCALARS = {
    go_types.BOOL: "bool", go_types.INT: "int64", go_types.INT32: "int32", go_types.INT64: "int64",
    go_types.FLOAT64: "double", go_types.STRING: "string",
}  # fmt: skip

_TIME: Message = {"seconds": [1, "int64"], "nanos": [2, "int32"]}
# Types that encode themselves, so their fields do not say what is on the wire.
_CUSTOM: dict[str, Message] = {
    "api.resource.Quantity": {"string": [1, "string"]},
    "api.resource.QuantityValue": {"string": [1, "string"]},
    "apiextensions.v1.JSONSchemaPropsOrBool": {
        "allows": [1, "bool"],
        "schema": [2, "apiextensions.v1.JSONSchemaProps", "optional"],
    },
    "apis.meta.v1.Duration": {"duration": [1, "int64", "always"]},
    "apis.meta.v1.MicroTime": _TIME,
    "apis.meta.v1.Time": _TIME,
}
# Slices that are messages of one repeated field, since Protobuf has no map of lists.
_LIST_MESSAGES = frozenset({"AttestationValue", "ExtraValue", "Verbs"})


def _message_name(go_type: GoType) -> str:
    return f"{(_PACKAGES | _REFERENCED_PACKAGES)[go_type.package]}.{go_type.name}"


def _field_type(go_type: GoType, table: dict[str, Message]) -> str:
    """A type as the table writes it. Adds the messages that it refers to."""
    kind = go_type.kind
    if kind in _SCALARS:
        return _SCALARS[kind]
    if kind == go_types.STRUCT:
        return _add(go_type, table)
    if kind == go_types.POINTER:
        return _field_type(go_type.element, table)
    if kind == go_types.MAP:
        return f"map<string,{_field_type(go_type.element, table)}>"
    if kind != go_types.SLICE:
        raise go_types.FormatError(f"{go_type.name} is of Go's kind {kind}, which has no Protobuf type")
    if go_type.element.kind == go_types.UINT8:
        return "bytes"
    repeated = f"repeated {_field_type(go_type.element, table)}"
    if go_type.name not in _LIST_MESSAGES:
        return repeated
    table[_message_name(go_type)] = {"items": [1, repeated]}
    return _message_name(go_type)


def _mark(field: StructField, json_name: str, json_options: list[str]) -> list[str]:
    kind = field.type.kind
    if field.embedded and not json_name:
        return ["inline"]
    if kind == go_types.POINTER:
        return ["optional"]
    is_number_or_bool = kind in _SCALARS and kind != go_types.STRING
    return ["always"] if is_number_or_bool and "omitempty" not in json_options else []


def _message(struct: GoType, table: dict[str, Message]) -> Message:
    message: Message = {}
    for field in struct.fields():
        _, *options = field.tags.get("protobuf", "-").split(",")
        if not options:
            continue
        json_name, *json_options = field.tags.get("json", "").split(",")
        name = json_name
        if name in ("", "-"):
            names = [option.removeprefix("name=") for option in options if option.startswith("name=")]
            name = names[0] if names else field.name[0].lower() + field.name[1:]
        message[name] = [int(options[0]), _field_type(field.type, table), *_mark(field, json_name, json_options)]
    return message


def _add(struct: GoType, table: dict[str, Message]) -> str:
    name = _message_name(struct)
    if name not in table:
        # A message may contain itself.
        table[name] = {}
        table[name] = _CUSTOM.get(name) or _message(struct, table)
    return name


def generate(programs: Iterable[Program]) -> tuple[dict[str, Message], set[str]]:
    """The table of the messages that the programs contain, and the packages that are in none of them."""
    table: dict[str, Message] = {}
    missing = set(_PACKAGES)
    for program in programs:
        structs = [struct for struct in program.named_structs() if struct.package in missing]
        for struct in structs:
            if _message_name(struct) in _CUSTOM or any("protobuf" in field.tags for field in struct.fields()):
                _add(struct, table)
        missing -= {struct.package for struct in structs}
    return table, missing


def render(table: dict[str, Message]) -> str:
    """The file's text, one message a line."""
    return "{\n" + ",\n".join(f"{json.dumps(name)}: {json.dumps(table[name])}" for name in sorted(table)) + "\n}\n"


def main() -> None:
    """Write the table, or compare it."""
    parser = argparse.ArgumentParser(description="Generate the table of Protobuf fields from Kubernetes' programs.")
    parser.add_argument("programs", nargs="+", type=Path, help="Linux builds of kubectl and kube-apiserver")
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the table differs")
    arguments = parser.parse_args()
    try:
        table, missing = generate(Program(path.read_bytes()) for path in arguments.programs)
    except (OSError, go_types.FormatError) as error:
        sys.exit(f"error: {error}")
    if missing:
        sys.exit(f"error: none of the programs has the packages {', '.join(sorted(missing))}")
    text = render(table)
    if not arguments.check:
        TABLE.write_text(text)
    elif text != TABLE.read_text():
        sys.exit(f"error: {TABLE} differs from what these programs define")


if __name__ == "__main__":
    main()
