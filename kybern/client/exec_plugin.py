"""Runs the program that a kubeconfig names for its credentials, as those of EKS and GKE do (client-go: `exec`)."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

# A credential is replaced this long before its end, so that it does not expire on its way.
_MARGIN = timedelta(seconds=10)


class PluginError(Exception):
    """The plugin gives no credential. The message never quotes its output, which may be one."""


@dataclass(frozen=True, slots=True)
class Credential:
    """A token, or a certificate with its key as PEM, or both."""

    token: str = ""
    certificate: bytes = b""
    key: bytes = b""


class _Variable(msgspec.Struct):
    name: str
    value: str


class _Config(msgspec.Struct, rename="camel"):
    api_version: Literal["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"]
    command: Annotated[str, msgspec.Meta(min_length=1)]
    args: list[str] | None = None
    env: list[_Variable] | None = None
    install_hint: str | None = None
    provide_cluster_info: bool = False
    interactive_mode: Literal["Never", "IfAvailable", "Always"] = "IfAvailable"


class _Status(msgspec.Struct, rename="camel"):
    token: Annotated[str, msgspec.Meta(pattern=r"^[ -~]*\Z")] = ""
    client_certificate_data: str = ""
    client_key_data: str = ""
    expiration_timestamp: Annotated[datetime, msgspec.Meta(tz=True)] | None = None


class _Answer(msgspec.Struct, rename="camel"):
    api_version: str
    kind: Literal["ExecCredential"]
    status: _Status


class Plugin:
    """Keeps a plugin's credential until it expires or is refused. Everything raises PluginError."""

    def __init__(self, config: object, folder: Path, cluster: Mapping[str, Any]) -> None:
        """`folder` is that of the kubeconfig, and `cluster` is what the plugin is told if it asks for it."""
        try:
            self._config = msgspec.convert(config, _Config)
        except msgspec.ValidationError as error:
            raise PluginError(str(error)) from error
        command = self._config.command
        self._program = str(folder.absolute() / command) if os.sep in command else command
        self._cluster = cluster
        self._lock = threading.Lock()
        self._credential: Credential | None = None
        self._end: datetime | None = None

    def credential(self) -> Credential:
        """The credential to send. Blocks while the plugin runs, which may wait for a login."""
        with self._lock:
            if self._credential is None or (self._end is not None and datetime.now(UTC) + _MARGIN >= self._end):
                status = self._run()
                pair = status.client_certificate_data.encode(), status.client_key_data.encode()
                self._credential, self._end = Credential(status.token, *pair), status.expiration_timestamp
            return self._credential

    def forget(self, refused: Credential) -> None:
        """Have the plugin run again, unless it has since a request was sent with `refused`."""
        if self._credential is refused:
            self._credential = None

    def _run(self) -> _Status:
        config = self._config
        is_interactive = config.interactive_mode != "Never" and sys.stdin is not None and sys.stdin.isatty()
        if config.interactive_mode == "Always" and not is_interactive:
            raise PluginError(f"{config.command} needs a terminal, because its interactiveMode is Always")
        spec = {"interactive": is_interactive, **({"cluster": self._cluster} if config.provide_cluster_info else {})}
        question = msgspec.json.encode({"apiVersion": config.api_version, "kind": "ExecCredential", "spec": spec})
        variables = {each.name: each.value for each in config.env or ()} | {"KUBERNETES_EXEC_INFO": question.decode()}
        try:
            # The plugin shares standard error, where it prints its prompts and its reasons.
            done = subprocess.run(
                [self._program, *(config.args or ())], env=os.environ | variables, stdout=subprocess.PIPE,
                stdin=None if is_interactive else subprocess.DEVNULL, check=False,
            )  # fmt: skip
        except (OSError, ValueError) as error:
            hint = f". {' '.join(config.install_hint.split())}" if config.install_hint else ""
            raise PluginError(f"cannot run {config.command}: {getattr(error, 'strerror', error)}{hint}") from error
        if done.returncode:
            raise PluginError(f"{config.command} has failed with exit code {done.returncode}")
        try:
            answer = msgspec.json.decode(done.stdout, type=_Answer)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise PluginError(f"{config.command} has not printed a valid ExecCredential") from error
        status = answer.status
        if answer.api_version != config.api_version:
            raise PluginError(f"{config.command} does not answer in the apiVersion {config.api_version}")
        if bool(status.client_certificate_data) != bool(status.client_key_data) or not (
            status.token or status.client_key_data
        ):
            raise PluginError(f"{config.command} must print a token, or a certificate with its key")
        return status
