"""Puts a service's variables into a Secret, and with them the parts of its commands that come from variables.

The role `view` reads pods and not Secrets. No name tells whether a value is a password, so all values go there.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Collection, Mapping, Sequence, Set
from contextlib import suppress
from pathlib import PurePosixPath

from cli.compose import naming
from cli.compose.convert.service import lost_variables
from cli.compose.convert.service.config_objects import content_object, content_of
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.load import shell_words
from kybern.api.records.compose import hidden_commands
from kybern.api.syntax import names
from kybern.document import Document

_SHELLS = ("sh", "ash", "bash", "dash")


def escape_expansion(text: str) -> str:
    """Escape text against Kubernetes' expansion of `$(NAME)` and `$$`."""
    return text.replace("$", "$$") if "$$" in text or "$(" in text else text


def hidden_name(*parts: object) -> str:
    """Return the name of the variable that holds a part of a command."""
    return hidden_commands.PREFIX + "_".join(map(str, parts)).upper().replace("-", "_")


def hide_words(pod: PodBuilder, field: str, words: Sequence[str]) -> list[str]:
    """Return the words of `command` or `entrypoint` for the pod. One that comes from a variable names the Secret."""
    value, interpolated = pod.definition[field], pod.building.project.interpolated
    if isinstance(value, list):
        public = {word for word in words if (field, word) not in interpolated}
    elif (written := interpolated.get((field, value))) is None:
        public = set(words)
    else:
        public = set()
        with suppress(ValueError):
            public.update(shell_words.split(written)[0])
    hidden = {n: hidden_name(field, n) for n, word in enumerate(words) if word and word not in public}
    pod.variables |= {name: words[n] for n, name in hidden.items()}
    return [f"$({hidden[n]})" if n in hidden else escape_expansion(word) for n, word in enumerate(words)]


def hide_command(pod: PodBuilder, name: str, command: Sequence[str]) -> list[str]:
    """Return the command that runs a health check or a hook from the Secret."""
    pod.variables[hidden_name(name)] = shlex.join(command)
    return hidden_commands.running(hidden_name(name))


def runs_in_shell(command: Sequence[str]) -> bool:
    """Return whether a hook shows that the image has a shell, without which it could not be hidden."""
    return PurePosixPath(command[0]).name in _SHELLS


def store(pod: PodBuilder) -> None:
    """Give the container its variables, and the project their Secret. Call this once all of them are known."""
    secret = pod.label + naming.ENVIRONMENT_SUFFIX
    applied = pod.building.settings.applied.get(("Secret", secret), {})
    stored = {key: content_of(applied, key) or b"" for key in applied.get("data", ())}
    keys = {name: _key(pod, name, stored) for name, value in pod.variables.items() if value}
    if pod.variables:
        pod.container["env"] = [
            {
                "name": name,
                **({"valueFrom": {"secretKeyRef": {"name": secret, "key": keys[name]}}} if value else {"value": ""}),
            }
            for name, value in pod.variables.items()
        ]
    if keys:
        pod.depend(pod.variables)
    contents = {key: pod.variables[name].encode() for name, key in keys.items()}
    earlier = {key: stored[key] for key in _keys_to_keep(pod, stored, contents.keys())}
    if earlier or contents:
        pod.building.add_object(content_object("Secret", secret, earlier | contents))


def _key(pod: PodBuilder, name: str, stored: Mapping[str, bytes]) -> str:
    """Return a variable's key. A new value gets a new one, because an old pod reads its own again at each restart."""
    value = pod.variables[name]
    if not stored or stored.get(_as_key(name)) == value.encode():
        return _as_key(name)
    digest = hashlib.sha256("\0".join((pod.building.settings.salt, name, value)).encode()).hexdigest()
    return _as_key(f"{name}.{digest[:12]}")


def _keys_to_keep(pod: PodBuilder, stored: Collection[str], wanted: Set[str]) -> list[str]:
    """Return the stored keys that a pod may still need. Only a change of the variables drops any, so `up` settles."""
    entries = lost_variables.present(pod).container.get("env", ())
    used = {entry.get("valueFrom", {}).get("secretKeyRef", {}).get("key") for entry in entries} - {None}
    # After an update that has not ended, the pods of any earlier one may run.
    keeps_all = used == wanted or pod.label not in pod.building.settings.rolled_out
    return [key for key in stored if keeps_all or key in used]


def _as_key(name: str) -> str:
    """Return a name as a key of a Secret, which allows fewer characters."""
    return hashlib.sha256(name.encode()).hexdigest()[:16] if names.config_key(name) else name


def reveal(container: Document, values: Mapping[str, bytes]) -> None:
    """Give a container its real commands back, in place. `values` has its hidden variables."""
    words = {f"$({name})": escape_expansion(value.decode()) for name, value in values.items()}
    for field in container.keys() & {"command", "args"}:
        container[field] = [words.get(word, word) for word in container[field]]
    probes = [container[field] for field in container.keys() & {"readinessProbe", "livenessProbe"}]
    for action in (*probes, *container.get("lifecycle", {}).values()):
        command = action.get("exec", {}).get("command", ()) if isinstance(action, dict) else ()
        if (name := hidden_commands.variable_of(command)) in values:
            real = shlex.split(values[name].decode())
            action["exec"]["command"] = list(map(escape_expansion, real)) if action in probes else real
