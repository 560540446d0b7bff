"""Follows the Secrets with certificates and passwords, and checks each version of a certificate once."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from kybern.api.types import Secret
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.key import Key
from kybern.tls_secrets import key_pair_pem
from node.proxy.ingress.haproxy.config_check import bisect_rejected, validate
from node.proxy.ingress.haproxy.files import ConfigDirectory

MAX_SECRETS_PER_NAMESPACE = 1000
_SYNC_TIMEOUT = 5.0
# Watches of a namespace that start at once: lease renewals would wait behind a thousand requests.
_MAX_STARTING = 8
# So many Secrets of a namespace are checked before other changes get their turn.
_CHECKS_PER_ROUND = 32


class TlsSecrets:
    """Each Secret is watched by itself: a node may not list them."""

    def __init__(
        self, client: Client, folder: ConfigDirectory, tasks: asyncio.TaskGroup, changed: Callable[[], None]
    ) -> None:
        self._client = client
        self._folder = folder
        self._tasks = tasks
        self._changed = changed
        self._watches: dict[Key, tuple[Informer[Secret], asyncio.Task[None]]] = {}
        # What was checked, and its PEM text or what is wrong with it. A restored store may use a revision twice.
        self._checked: dict[Key, tuple[Secret, str, str]] = {}
        # Whether `read` will yet see a change, so that it needs no further round.
        self._is_about_to_read = False
        # Those that did not exist at the last `read`.
        self.missing: set[Key] = set()

    async def read(
        self, named: Iterable[Key], automatic: Collection[Key] = (), others: Collection[Key] = ()
    ) -> tuple[dict[Key, str], dict[Key, str]]:
        """The PEM texts of these Secrets, oldest user first, and what is wrong with the others.

        While a Secret is unusable or cannot be read, the certificate that was served from it stays. The
        `automatic` ones have a limit of their own. The `others` are only watched, for `get`.
        """
        errors: dict[Key, str] = {}
        counts: Counter[str] = Counter()
        keys = dict.fromkeys(named)
        for key in keys | dict.fromkeys(others):
            counts[key.namespace] += 1
            if counts[key.namespace] > MAX_SECRETS_PER_NAMESPACE:
                errors[key] = f"a namespace may have certificates and passwords in {MAX_SECRETS_PER_NAMESPACE} Secrets"
        self._is_about_to_read = True
        try:
            await self._watch({*keys, *others}.difference(errors).union(automatic))
        finally:
            self._is_about_to_read = False
        secrets = {key: self.get(key) for key in (*keys, *automatic) if key in self._watches}
        missing = self.missing = {key for key, s in secrets.items() if s is None and self._watches[key][0].has_synced}
        errors |= {key: f"Secret {key} does not exist" for key in missing}
        await self._check([secret for secret in secrets.values() if secret is not None])
        errors |= {key: error for key, (_, _, error) in self._checked.items() if error}
        pems = {key: pem for key, (_, pem, _) in self._checked.items() if pem}
        served = await asyncio.to_thread(self._folder.served_certificates, secrets.keys() - missing - pems.keys())
        return pems | served, errors

    def get(self, key: Key) -> Secret | None:
        """A Secret that the last `read` named."""
        return self._watches[key][0].get(key) if key in self._watches else None

    async def _watch(self, keys: set[Key]) -> None:
        for key in self._watches.keys() - keys:
            self._watches.pop(key)[1].cancel()
        new = keys - self._watches.keys()
        starting: defaultdict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(_MAX_STARTING))
        for key in new:
            informer = Informer(
                self._client, kinds.SECRETS, namespace=key.namespace, fields=f"metadata.name={key.name}"
            )
            informer.on_change(lambda old, new: None if self._is_about_to_read else self._changed())
            task = self._tasks.create_task(_run_in_turn(informer, starting[key.namespace]), name=f"secret {key}")
            self._watches[key] = (informer, task)
            await asyncio.sleep(0)
        await wait_for_sync(self._watches[key][0] for key in new)

    async def _check(self, secrets: Sequence[Secret]) -> None:
        self._checked = {secret.key: self._checked[secret.key] for secret in secrets if secret.key in self._checked}
        counts: Counter[str] = Counter()
        pems: dict[Key, str] = {}
        results: dict[Key, tuple[Secret, str, str]] = {}
        for secret in secrets:
            if secret.key in self._checked and self._checked[secret.key][0] == secret:
                continue
            counts[secret.namespace] += 1
            if counts[secret.namespace] > _CHECKS_PER_ROUND:
                self._changed()
                continue
            try:
                pems[secret.key] = await asyncio.to_thread(key_pair_pem, secret)
                results[secret.key] = (secret, pems[secret.key], "")
            except ValueError as error:
                results[secret.key] = (secret, "", str(error))
        for key, error_text in (await self._refused(pems)).items():
            results[key] = (results[key][0], "", f"HAProxy refuses the certificate in Secret {key}: {error_text}")
        self._checked |= results

    async def _refused(self, pems: Mapping[Key, str]) -> dict[Key, str]:
        """OpenSSL has rules of its own, which differ between hosts."""

        async def check(keys: Sequence[Key]) -> str:
            text = await asyncio.to_thread(self._folder.stage_trial_certificates, [pems[key] for key in keys])
            return await validate(self._folder, text)

        return await bisect_rejected(list(pems), check) if pems else {}


async def _run_in_turn(informer: Informer[Secret], starting: asyncio.Semaphore) -> None:
    async with asyncio.TaskGroup() as tasks, starting:
        tasks.create_task(informer.run())
        await wait_for_sync([informer])


async def wait_for_sync(informers: Iterable[Informer[Any]]) -> None:
    """Wait a moment for first lists, so that a proxy does not start with routes or certificates missing."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_SYNC_TIMEOUT):
            for informer in informers:
                await informer.synced()
