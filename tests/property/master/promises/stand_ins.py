"""What the promises need besides the simulation of volumes: the commands' clock and streams, and managers of fields."""

import asyncio
import contextlib
import hashlib
from types import SimpleNamespace
from unittest import mock

import msgspec

from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.errors import Cause, invalid, not_found
from kybern.api.kinds.batch import JOBS
from kybern.api.managed_fields import apply, track_update
from kybern.api.records.routes import volume_files
from kybern.api.schema import load
from master.rest.volume_files import locate
from tests.property.master.volumes.edges import names_in
from tests.property.master.volumes.typed_commands import Connection

# The kinds for which it matters who has written a field.
_MANAGED = ("ingresses", "services", "networkpolicies", "secrets", "configmaps", "cronjobs")


@contextlib.contextmanager
def commands_on(clock):
    """Let commands read the simulation's clock, since they compare the time of a deploy with those of its pods."""
    with contextlib.ExitStack() as stack:
        for module in ("execute.session", "observe.observation", "observe.rollback_backups"):
            stand_in = SimpleNamespace(now=lambda _zone: clock.now())
            stack.enter_context(mock.patch(f"cli.compose.{module}.datetime", stand_in, create=True))
        yield


@contextlib.contextmanager
def without_pods_of_run():
    """Let `run` end once it has prepared the project. Its command would only be `true`."""

    async def run_once(*_, **__):
        return "", 0

    with (
        mock.patch("cli.compose.verbs.run_command.run_once", run_once),
        mock.patch("cli.util.local_streams.local_streams", lambda *_, **__: None),
        mock.patch.object(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None),
    ):
        yield


def without_git():
    """No checkout of a history is a repository. Asking git for that would be a twentieth of the work."""
    return mock.patch("cli.compose.observe.checkout._git", lambda *_: None)


def _admit_job(job, old):
    """Give a Job its selector, and refuse a change of its pods, as the API server does.

    That would select by the Job's uid. The name does too, because a Job's pods go before its successor comes.
    """
    name, template = job["metadata"]["name"], job["spec"]["template"]
    job["spec"]["selector"] = {"matchLabels": {"job-name": name}}
    template["metadata"]["labels"]["job-name"] = name
    apply_defaults(JOBS, job)
    if old is not None and old["spec"]["template"] != template:
        raise invalid("Job", "batch", name, [Cause(field="spec.template", message="field is immutable")])


class ManagingConnection(Connection):
    """Keeps the managed fields of some kinds with the API server's own functions, so that edits by hand show."""

    async def ask(self, method, path, query, *arguments, **options):
        if path == "/version":
            return b'{"gitVersion": "v1.37.0+kybern.0.6.0"}'
        answer = await super().ask(method, path, query, *arguments, **options)
        if path != volume_files.FILES_PATH or volume_files.FINGERPRINT not in query:
            return answer
        # Rows are only ever added, so their names show each change. A node would judge by the files' real times.
        node, directory = await locate(self._store, query["namespace"], query["claim"])
        names = names_in(self._rig.machines[node.name].path(directory.path))
        return msgspec.json.encode({volume_files.FINGERPRINT: hashlib.sha256(str(names).encode()).hexdigest()})

    async def _patch(self, resource, namespace, name, patch, query):
        old = self._store.read(resource, name, namespace)
        if resource.plural not in _MANAGED or old is None or "dryRun" in query:
            return await super()._patch(resource, namespace, name, patch, query)
        new = msgspec.json.decode(await super()._patch(resource, namespace, name, patch, {"dryRun": "All"}))
        manager, now = query.get("fieldManager", "kubectl"), self._rig.clock.now()
        track_update(
            load(resource), old, new, manager=manager, api_version=resource.api_version, subresource="", now=now
        )
        return await self._store.update(resource, name, new, namespace)

    async def _create_or_apply(self, resource, namespace, name, document, query):
        if resource is JOBS:
            _admit_job(document, self._store.read(resource, name, namespace) if name else None)
        if resource.plural not in _MANAGED or not name:
            return await super()._create_or_apply(resource, namespace, name, document, query)
        if not self._store.has(resources.NAMESPACES, namespace):
            raise not_found("namespaces", "", namespace)
        old = self._store.read(resource, name, namespace)
        new = apply(
            load(resource), old, document, manager=query["fieldManager"], api_version=resource.api_version,
            subresource="", force=query.get("force") == "true", now=self._rig.clock.now(),
            default=lambda each: apply_defaults(resource, each),
        )  # fmt: skip
        apply_defaults(resource, new)
        if "dryRun" in query:
            return msgspec.json.encode(new)
        if old is None:
            return await self._store.create(resource, new, namespace)
        return await self._store.update(resource, name, new, namespace)
