"""Reading a configuration file into a typed object, with errors that name the field."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import yaml

from kybern.config import yaml_file
from kybern.config.models import OMIT_DEFAULT
from kybern.config.validation import CHECKS
from kybern.daemon import StartupError

T = TypeVar("T")


def load(path: Path, kind: type[T]) -> T:
    """Read a YAML file as `kind`; relative paths inside it are relative to its folder.

    Raises:
        StartupError: when the file cannot be read, is not YAML, or breaks a rule of the configuration's type.
    """
    try:
        data = path.read_bytes()
    except PermissionError as error:
        raise StartupError(f"cannot read the configuration {path}: {error.strerror}; does it need root?") from error
    except OSError as error:
        reason = error.strerror or str(error)
        raise StartupError(
            f"cannot read the configuration {path}: {reason}; "
            "it exists only on a master or a node, where `kybern init` or `kybern join` writes it"
        ) from error
    try:
        return parse(data, kind, path.parent)
    # msgspec's own errors are of this kind too.
    except ValueError as error:
        raise StartupError(f"the configuration {path} is not valid: {error}") from error


def parse(data: bytes, kind: type[T], folder: Path) -> T:
    """The same for a file's content.

    Raises:
        ValueError: naming the field and the rule.
    """
    document = yaml_file.parse(data)
    config = msgspec.convert(
        document if document is not None else {}, kind, strict=True, dec_hook=partial(_decode, folder)
    )
    if (check := CHECKS.get(kind)) is not None:
        check(config)
    return config


def dump(config: object) -> str:
    """The YAML text of a configuration; `load` reads it back."""
    return yaml.safe_dump(to_builtins(config), sort_keys=False, default_flow_style=False)


def to_builtins(config: object) -> Any:
    """A configuration as plain values, without the fields marked `OMIT_DEFAULT` that have their default."""
    if not isinstance(config, msgspec.Struct):
        return msgspec.to_builtins(config, enc_hook=_encode)
    plain = msgspec.to_builtins(config, enc_hook=_encode)
    for field in msgspec.structs.fields(config):
        value = getattr(config, field.name)
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if any(mark is OMIT_DEFAULT for mark in getattr(field.type, "__metadata__", ())) and value == default:
            del plain[field.encode_name]
        elif isinstance(value, msgspec.Struct) and field.encode_name in plain:
            plain[field.encode_name] = to_builtins(value)
    return plain


def _decode(folder: Path, kind: type, value: object) -> object:
    if kind is Path and isinstance(value, str):
        if not value.strip():
            raise ValueError("a path must not be empty")
        if value.startswith("~"):
            raise ValueError("`~` is not expanded: write the whole path")
        return folder / value  # an absolute path stays as it is
    raise TypeError(f"Expected a path, got `{type(value).__name__}`")


def _encode(value: object) -> object:
    if isinstance(value, Path):
        return str(value)
    raise NotImplementedError(type(value))
