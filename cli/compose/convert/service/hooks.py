"""Converts `post_start` and `pre_stop`.

One plain command becomes the hook of Kubernetes. Anything more goes into the annotation `kybern.io/docker-extras`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cli.compose.convert.service import variables
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.fields import Fields, text_of
from cli.compose.load.interpolation import Gap, value_of
from cli.compose.notes import Blocker
from kybern.api.records.compose.docker_extras import Hook
from kybern.document import Document

_FIELDS = {"post_start": "postStart", "pre_stop": "preStop"}


def read(pod: PodBuilder, words_of: Callable[[Fields], Sequence[str] | None]) -> Document:
    """Return the hooks for the container's `lifecycle`, and give the pod the others. `words_of` splits a `command`."""
    lifecycle: Document = {}
    for key, field in _FIELDS.items():
        entries = pod.fields.sections(key)
        is_plain = len(entries) == 1 and entries[0].left().keys() == {"command"}
        for number, entry in enumerate(entries):
            has_variables = pod.building.project.has_variables(key, entry.left().get("command"))
            if not (words := words_of(entry)):
                raise ComposeError(f"{entry.path} has no command")
            if is_plain:
                hides = has_variables and variables.runs_in_shell(words)
                lifecycle[field] = {"exec": {"command": variables.hide_command(pod, key, words) if hides else words}}
                continue
            name = f"{key}_{number}"
            command = [
                _hide(pod, f"{name}_{n}", word) if has_variables else variables.escape_expansion(word)
                for n, word in enumerate(words)
            ]
            pod.hooks[field] = (*pod.hooks.get(field, ()), _hook(pod, key, name, entry, command))
    return lifecycle


def _hook(pod: PodBuilder, key: str, name: str, entry: Fields, command: Sequence[str]) -> Hook:
    if isinstance(written := entry.take("environment"), list):
        written = {name: value if sign else None for name, sign, value in (text_of(e).partition("=") for e in written)}
    entry.put("environment", written)
    outer = pod.building.project.variables
    values = {n: value_of(outer, n) if value is None else value for n, value in entry.pairs("environment").items()}
    pod.gaps.setdefault(key, []).extend(Gap(n) for n, value in values.items() if value is None)
    environment = {n: _hide(pod, f"{name}_env_{i}", v) for i, (n, v) in enumerate(values.items()) if v is not None}
    if entry.flag("privileged") and not pod.container.get("securityContext", {}).get("privileged"):
        pod.note(key, Blocker("a hook has no more privileges than its container; move `privileged` to the service"))
    hook = Hook(tuple(command), entry.text("user") or "", environment, working_dir(pod, entry, key) or "")
    if hook.user.partition(":")[0] in ("root", "0"):
        # The node holds a hook to this field. Without it, the level `restricted` refuses the deploy, as it should.
        pod.container.get("securityContext", {}).pop("runAsNonRoot", None)
    pod.building.notes.leftovers(pod.service, entry, {}, f"{key}.")
    return hook


def working_dir(pod: PodBuilder, fields: Fields, key: str) -> str | None:
    """Read `working_dir` of a service or a hook. No runtime starts a process in a relative one."""
    if (folder := fields.text("working_dir")) and not folder.startswith("/"):
        pod.note(key, Blocker(f"the working directory {folder} must be an absolute path"))
    return folder


def _hide(pod: PodBuilder, name: str, text: str) -> str:
    """Put a text into the service's Secret, because the role `view` reads annotations. Return the reference to it."""
    pod.variables[variables.hidden_name(name)] = text
    return f"$({variables.hidden_name(name)})"


def with_placeholders(pod: PodBuilder) -> Document:
    """Return the container with the hooks that those of the annotation follow, as `docker_extras.Extras` explains."""
    lifecycle = {field: {"sleep": {"seconds": 0}} for field in pod.hooks} | pod.container.get("lifecycle", {})
    return {**pod.container, "lifecycle": lifecycle} if pod.hooks else pod.container
