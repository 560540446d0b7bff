"""Gets images onto the node as the pull policies say, and keeps private ones from pods without credentials.

Containers that need the same image with the same credentials share one pull. A failure carries the reason for the pod's
status.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.api.records.nodes.pull_faults import PullFault
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod, Secret
from kybern.findings import Finding, Next, Ref
from kybern.formatting import argument, kubectl
from kybern.key import Key
from node.agent.api_sources import registry_logins
from node.agent.confinement import IsConfined, nowhere
from node.agent.images.cluster import ClusterImages
from node.agent.images.own_images import OwnImages
from node.agent.images.pull_records import PullIntent, PullRecords, name_of
from node.agent.images.pull_secrets import Login, matching_logins
from node.agent.state.failures import ActionError
from node.agent.staticpods.file_source import is_static
from node.agent.status.images import own_digest
from node.findings import warning
from node.images import names
from node.images.failures import classified, pull_error
from node.runtime.interface import ContainerRuntimeError, Image, Runtime
from node.runtime.layers import contents
from node.runtime.layers.keeper import LayerKeeper
from node.runtime.layers.model import Archive, LayerStore
from node.runtime.references import Reference, is_id, normalize, parse
from node.volumes.interface import Blocking, Sources

if TYPE_CHECKING:
    from node.images.pushed import PushedSource

log = logging.getLogger(__name__)


class ReportPullEvent(Protocol):
    """Tells what happens, for events."""

    def __call__(self, reason: str, message: str, warning: bool, fault: PullFault | None = None, /) -> None:
        """A pull that has failed has a `fault`."""


# How many of a pod's credentials are tried for one image.
MAX_LOGINS = 50
_MAX_LOGGED_LENGTH = 2000
_REFUSALS = ("Denied", "SecretUnrelated")
# The one event that is about the pod, not the container.
MISSING_PULL_SECRET = "FailedToRetrieveImagePullSecret"  # noqa: S105 - a reason


@dataclass(frozen=True, slots=True)
class _Keyring:
    """A pod's credentials for one image, each with the name of its Secret, and what the other Secrets lack."""

    logins: list[tuple[str, Login]]
    lacking: list[PullFault]

    def explaining(self, fault: PullFault, tried: str) -> PullFault:
        """A registry's refusal, as the fault of the pod's Secret that was `tried`, or of one that could not be."""
        if fault.reason != "Denied":
            return fault
        if tried:
            return PullFault("Denied", secret=tried)
        return fault if fault.of_cluster or fault.host else next(iter(self.lacking), fault)


class ImageManager:
    """Shared by all pods of the node. Without `verify`, every pod may use every image that is present."""

    def __init__(
        self,
        runtime: Runtime,
        sources: Sources,
        records: PullRecords,
        blocking: Blocking,
        *,
        verify: bool = True,
        cluster: ClusterImages | None = None,
        confined: IsConfined = nowhere,
        own: OwnImages | None = None,
    ) -> None:
        self._own = own
        self._confined = confined
        self._cluster = cluster
        self._pull_image = cluster.pull if cluster is not None else runtime.pull_image
        self._runtime = runtime
        self._layers = LayerKeeper(runtime) if isinstance(runtime, LayerStore) else None
        self._sources = sources
        self._records = records
        self.restore_records = records.restore
        self._blocking = blocking
        self._verify = verify
        self._pulls: dict[tuple[str, str], asyncio.Task[Image]] = {}
        # The pull secrets in which a pull has found no login at all.
        self._unusable: set[Key] = set()

    async def ensure(
        self, pod: Pod, spec: ContainerSpec, report: ReportPullEvent, in_use: Collection[str] = ()
    ) -> Image:
        """The image of a container, once it is on this node. `in_use`: the ids of the images that the pod has run.

        Raises:
            ActionError: with reason ErrImagePull, ErrImageNeverPull, ImageInspectError or InvalidImageName.
            ContainerRuntimeError: when the runtime does not answer.
        """
        image = await self._noted(partial(self._find_or_pull, pod, spec, report, in_use))
        if self._layers is None:
            return image
        outcome = await self._layers.settle(image.id, partial(self._origins, pod, spec.image, image))
        if outcome.restored:
            report("ImageRepaired", f'Restored {outcome.restored} damaged files of image "{spec.image}"', True)
        if outcome.is_damaged:
            text = f'Image "{spec.image}" is damaged on this node, until its registry serves it again or you push it'
            report("ImageDamaged", text, True)
            # A pod that has run the image may not need the damaged files. A new one would copy them into its volumes.
            if image.id not in in_use:
                raise ActionError("ErrImagePull", text)
        return image

    async def _origins(self, pod: Pod, name: str, image: Image, diff_id: str) -> AsyncGenerator[Archive, None]:
        """Where this pod may get a layer of its image again."""
        if self._cluster is None or is_id(name):
            return
        reference = parse(name)
        logins = [login for _, login in (await self._keyring(pod, reference)).logins]
        digest = reference.digest or own_digest(name, image)
        async with aclosing(self._cluster.sources(reference, digest, logins)) as sources:
            async for source in sources:
                yield partial(contents.layer, source, diff_id)

    async def _synced(self, pull: Callable[[], Coroutine[Any, Any, Image]]) -> Image:
        return await (self._layers.pulling(pull) if self._layers is not None else pull())

    async def _noted(self, get: Callable[[], Coroutine[Any, Any, Image]]) -> Image:
        """Get an image, and note that the garbage collection may remove it."""
        image = await get()
        if self._own is not None:
            await self._own.update(add=[image.id])
        return image

    async def _find_or_pull(
        self, pod: Pod, spec: ContainerSpec, report: ReportPullEvent, in_use: Collection[str]
    ) -> Image:
        try:
            normalize(spec.image)
            reference = parse(spec.image)
        except ContainerRuntimeError as failure:
            text = f'Failed to apply default image tag "{spec.image}": {failure}'
            report("InspectFailed", text, True)
            raise ActionError("InvalidImageName", text) from failure
        if reference.internal or names.is_relayed(spec.image):
            raise ActionError("InvalidImageName", f'The name "{spec.image}" is reserved for the node')
        if (pushed := await self._ensure_pushed(pod, spec, report, in_use)) is not None:
            return pushed
        policy = spec.image_pull_policy or "IfNotPresent"
        present = await self._present(spec.image) if policy != "Always" else None
        # A container restarts also when its pull secret has expired or the registry is down.
        if present is not None and (present.id in in_use or await self._may_use(pod, present, reference)):
            report("Pulled", f'Container image "{spec.image}" already present on machine', False)
            return present
        if policy == "Never":
            # The same words for a private image, whose presence is nobody else's business.
            text = f'Container image "{spec.image}" is not present with pull policy of Never'
            report("ErrImageNeverPull", text, True)
            raise ActionError("ErrImageNeverPull", text)
        if is_id(spec.image):
            text = f'Failed to pull image "{spec.image}": an image ID cannot be pulled; name its repository'
            report("Failed", text, True, PullFault("Missing"))
            raise ActionError("ErrImagePull", text)
        report("Pulling", f'Pulling image "{spec.image}"', False)
        return await self._pull(pod, spec.image, await self._keyring(pod, reference), report, in_use)

    async def _present(self, text: str) -> Image | None:
        """The image of a registry, or one that was loaded on the node."""
        image = await self._runtime.image(text)
        if image is None and not is_id(text) and (reference := parse(text)).digest:
            return await self._runtime.image(names.relayed_name(reference))
        return image

    async def _ensure_pushed(
        self, pod: Pod, spec: ContainerSpec, report: ReportPullEvent, in_use: Collection[str]
    ) -> Image | None:
        """The image if it was pushed to the cluster. That counts as present on every node, whatever the policy."""
        if self._cluster is None or is_id(spec.image):
            return None
        name = names.pushed_name(parse(spec.image))
        try:
            found = await self._find_pushed(self._cluster, pod, spec, in_use)
            if found is None:
                return None
            if not isinstance(found, Image) and (kept := await self._runtime.image(name)) and found.is_same(kept):
                found = kept
            if isinstance(found, Image):
                report("Pulled", f'Container image "{spec.image}" already present on machine', False)
                return found
            report("Pulling", f'Pulling image "{spec.image}"', False)
            from node.images import relay  # noqa: PLC0415 - loaded at the first use

            image = await self._shared((name, found.digest), partial(relay.pull, self._runtime, found, name))
        except ContainerRuntimeError as failure:
            if failure.unavailable:
                raise
            report("Failed", f'Failed to pull image "{spec.image}": {failure}', True, classified(failure).fault)
            raise ActionError("ErrImagePull", str(failure)) from failure
        report("Pulled", f'Successfully pulled image "{spec.image}"', False)
        return image

    async def _find_pushed(
        self, cluster: ClusterImages, pod: Pod, spec: ContainerSpec, in_use: Collection[str]
    ) -> Image | PushedSource | None:
        """What the masters know by this name, or the local image where they are not asked or do not answer.

        Only a restart and a static pod do without them. Another pod would run an outdated image, or a stranger's image
        of the same name from a registry.
        """
        reference = parse(spec.image)
        kept = await self._runtime.image(names.pushed_name(reference)) if in_use or is_static(pod) else None
        restarts = kept is not None and kept.id in in_use
        if in_use and not restarts and (present := await self._present(spec.image)) and present.id in in_use:
            kept, restarts = None, True
        if restarts and spec.image_pull_policy != "Always":
            return kept
        optional = restarts or is_static(pod) or not cluster.may_be_pushed
        try:
            return await cluster.find_pushed(reference, optional=optional)
        except StatusError as error:
            if not optional:
                text = f"the masters cannot tell whether it is a pushed image: {error}"
                raise pull_error(text, "NotResolved") from error
            return kept

    async def _may_use(self, pod: Pod, image: Image, reference: Reference) -> bool:
        # Admission knows the owner of such an image only by its name, so a tenant may not ask for it by its id.
        if names.is_of_a_namespace(image) and await self._confined(pod.namespace) is not False:
            return False
        if not self._verify:
            return True
        await self._records.load()
        accepted = self._records.accepted(image, reference.repository)
        if accepted is None:
            return True
        # Credentials that the registry has accepted are proof enough, whichever server the secret names them for.
        for name in dict.fromkeys(secret.name for secret in pod.spec.image_pull_secrets):
            secret = await self._secret(pod, name)
            if secret is not None and await self._blocking(partial(self._holds_any, secret, accepted)):
                return True
        return False

    def _holds_any(self, secret: Secret, fingerprints: set[str]) -> bool:
        return any(self._records.fingerprint(login) in fingerprints for login in registry_logins(secret).values())

    async def _pull(
        self, pod: Pod, reference: str, keyring: _Keyring, report: ReportPullEvent, in_use: Collection[str]
    ) -> Image:
        missing = ", ".join(fault.secret for fault in keyring.lacking if fault.reason == "SecretMissing")
        if missing:
            text = f"Unable to retrieve some image pull secrets ({missing}); the pull may not succeed"
            report(MISSING_PULL_SECRET, text, True)
        await self._records.load()
        failure, reason, is_refused = pull_error(""), "", False
        for secret, login in keyring.logins or (("", None),):
            try:
                key = (reference, self._records.fingerprint(login))
                image = await self._shared(key, partial(self._pull_and_record, reference, login))
            except ContainerRuntimeError as error:
                if error.unavailable:
                    raise
                note = " (with a pull secret of the pod)" if login is not None else ""
                failure, reason = classified(error), error.reason
                is_refused |= failure.fault.reason in _REFUSALS
                failure = failure.noted("", note, keyring.explaining(failure.fault, secret))
            else:
                report("Pulled", f'Successfully pulled image "{reference}"', False)
                return image
        # With the policy Always, a registry can take an image away from a pod, but only by refusing it.
        if not is_refused and (present := await self._present(reference)) is not None and present.id in in_use:
            report("Pulled", f'Restarting with image "{reference}" as it is on the machine: {failure.public}', False)
            return present
        text = str(failure)
        if text != failure.public and await self._confined(pod.namespace) is not False:
            log.info("pod %s cannot pull %s: %r", pod.key, reference, text[:_MAX_LOGGED_LENGTH])
            text = failure.public
        report("Failed", f'Failed to pull image "{reference}": {text}', True, failure.fault)
        reason = reason if reason != "RuntimeError" else "ErrImagePull"
        raise ActionError(reason, f"the pull secret {missing} is missing: {text}" if missing else text)

    async def _shared(self, key: tuple[str, str], pull: Callable[[], Coroutine[Any, Any, Image]]) -> Image:
        task = self._pulls.get(key)
        if task is None:
            # The image is noted here too, because the pod may be gone when it arrives.
            task = self._pulls[key] = asyncio.create_task(self._noted(partial(self._synced, pull)))
            task.add_done_callback(lambda done: self._forget(key, done))
        # A pod that goes must not end the pull that another one waits for.
        return await asyncio.shield(task)

    async def _pull_and_record(self, reference: str, login: Login | None) -> Image:
        name, repository = name_of(reference), parse(reference).repository
        if login is None:
            image = await self._pull_image(reference, None)
            if self._records.accepted(image, repository) is not None:
                await self._records.record(image, name, None)
            return image
        before = await self._present(reference)
        is_open = before is not None and self._records.accepted(before, repository) is None
        intent = PullIntent(name, before.id if before is not None and is_open else "")
        await self._records.begin(intent)
        try:
            image = await self._pull_image(reference, login)
        except ContainerRuntimeError as failure:
            # A runtime that has stopped answering may still finish the pull.
            if not failure.unavailable:
                await self._records.abandon(intent)
            raise
        if image.id == intent.preloaded:
            # Pulling an image that is open to all must not take it away from the others.
            await self._records.abandon(intent)
        else:
            await self._records.record(image, name, login)
        return image

    def _forget(self, key: tuple[str, str], done: asyncio.Task[Image]) -> None:
        self._pulls.pop(key, None)
        if not done.cancelled():
            # Retrieve the exception, or asyncio logs it when all waiters have left.
            done.exception()

    async def _keyring(self, pod: Pod, reference: Reference) -> _Keyring:
        logins: list[tuple[str, Login]] = []
        lacking = []
        for name in dict.fromkeys(secret.name for secret in pod.spec.image_pull_secrets if secret.name):
            secret = await self._secret(pod, name)
            matching = await self._blocking(partial(_logins_for, secret, reference)) if secret is not None else []
            if secret is None:
                lacking.append(PullFault("SecretMissing", secret=name))
            elif matching is None:
                lacking.append(PullFault("SecretUnreadable", secret=name))
                self._unusable.add(secret.key)
            elif not matching:
                lacking.append(PullFault("SecretUnrelated", secret=name))
            for login in matching or ():
                if len(logins) < MAX_LOGINS and all(login != known for _, known in logins):
                    logins.append((name, login))
        # A Secret for another registry is no mistake.
        return _Keyring(logins, sorted(lacking, key=lambda fault: fault.reason == "SecretUnrelated"))

    async def findings(self, pods: Iterable[Pod]) -> list[Finding]:
        """What pulls have had to do without, and still would: mirrors, and the pull secrets of these pods."""
        found = await self._cluster.findings() if self._cluster is not None else []
        if not self._unusable:
            return found
        users = {Key(p.namespace, s.name): p for p in pods if not p.finished for s in p.spec.image_pull_secrets}
        for key in sorted(self._unusable):
            secret = await self._secret(users[key], key.name) if key in users else None
            logins = await self._blocking(partial(registry_logins, secret)) if secret is not None else {}
            if secret is None or logins:
                self._unusable.discard(key)
                continue
            cause = f"The pull secret {key.name} has the wrong type or cannot be read, so pulls do without it."
            line = kubectl(key.namespace, "get", "secret", argument(key.name))
            step = Next("Make it again with `kubectl create secret docker-registry`. To see its type", line)
            found.append(warning(reasons.PULL_SECRET_UNUSABLE, cause, step, Ref("Secret", key.name, key.namespace)))
        return found

    async def _secret(self, pod: Pod, name: str) -> Secret | None:
        try:
            return await self._sources.secret(pod.namespace, name)
        except StatusError:
            return None

    async def prune_records(self) -> None:
        """Forget the images that have left the node.

        Raises:
            ActionError: when the records cannot be read or written.
            ContainerRuntimeError: when the runtime does not answer.
        """
        await self._records.load()
        if recorded := self._records.image_ids:
            gone = recorded - {image.id for image in await self._runtime.images()}
            # A pull may be bringing one of them back.
            if not self._pulls:
                await self._records.forget({key for key in gone if await self._runtime.image(key) is None})

    async def close(self) -> None:
        """Cancel the pulls in progress."""
        tasks = list(self._pulls.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _logins_for(secret: Secret, reference: Reference) -> list[Login] | None:
    """None if it has no logins at all. It may have tens of thousands, so this runs off the event loop."""
    logins = registry_logins(secret)
    return matching_logins(logins, reference)[:MAX_LOGINS] if logins else None
