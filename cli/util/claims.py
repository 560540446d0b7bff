"""What the commands that make requests share: checking names, calling the API, and printing results."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from cli.data.volumes.volume_requests import VolumeRequests
from cli.util.kubeconfig import load_access
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.backups.volume_transfers import Result
from kybern.api.records.routes.volume_trash import Item
from kybern.api.resources import NAMESPACES
from kybern.api.syntax import names
from kybern.backups.errors import BackupError
from kybern.claims import fact_reader, stakes
from kybern.claims.whereabouts import Copy
from kybern.client.kubeconfig import KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formatting import CLAIM_KIND_SPELLINGS, printable, several

ClaimsArgument = Annotated[
    list[str], typer.Argument(metavar="CLAIM...", help="Names of claims, or PROJECT/VOLUME for Compose.")
]
TimeoutOption = Annotated[
    int, typer.Option("--timeout", min=0, help="Stop as Ctrl-C does, and fail, after this many seconds. 0: no limit.")
]


def run_requests(
    run: Callable[[VolumeRequests], Awaitable[None]],
    namespace: str,
    kubeconfig: Path | None,
    context: str,
    folder: Path,
    timeout: int = 0,
    *,
    claims: Sequence[str] = (),
    creates: bool = False,
) -> None:
    """Run a command that makes requests. The timeout cancels it as Ctrl-C does, and an error becomes a UserError.

    The `claims` are as they were typed, and may name the namespace. A command that `creates` missing claims creates
    such a namespace too, because a Compose project that was refused for lack of its data has none yet.
    """
    named = namespace_in(claims)
    if namespace and named not in ("", namespace):
        raise UserError(f"--namespace is {namespace}, but the claims are named with {named}")
    namespace = namespace or named
    access = load_access(kubeconfig, context, Path(folder))
    if namespace and (problems := names.label(namespace)):
        raise UserError(f"--namespace: {problems[0]}")

    async def main() -> None:
        try:
            async with ObjectsClient(access) as api, asyncio.timeout(min(timeout, 1 << 40) or None) as limit:
                if creates and named:
                    await _ensure_namespace(api, named)
                await run(VolumeRequests(api, namespace or access.namespace, tell))
        except TimeoutError:
            if not limit.expired():
                raise
            raise UserError(f"not finished within the --timeout of {timeout} s") from None

    try:
        asyncio.run(main())
    except (StatusError, KubeconfigError, BackupError) as error:
        raise UserError(printable(str(error))) from error


async def _ensure_namespace(api: ObjectsClient, name: str) -> None:
    try:
        await api.create(NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
    except StatusError as error:
        # A role within the namespace need not cover the namespace itself.
        if error.reason not in (Reason.ALREADY_EXISTS, Reason.FORBIDDEN):
            raise
    else:
        tell(f"the namespace {name} is created")


def tell(text: str) -> None:
    """Print a message on standard error."""
    typer.echo("\n".join(map(printable, text.split("\n"))), err=True)


def claim_name(word: str, within: str = "") -> str:
    """The name in `NAME`, `pvc/NAME` or `NAMESPACE/NAME`. Anything else is a UserError.

    A word that does not choose the command's namespace must be `within` it, or the command would take a namesake.
    """
    prefix, _, name = word.rpartition("/")
    if (prefix and names.label(prefix)) or names.subdomain(name):
        hint = "name a volume of Compose as PROJECT/VOLUME; `kybern compose ps` lists them"
        # A Compose file may spell a volume in a way that no claim can be named.
        if (likely := word.lower().replace("_", "-")) != word and not names.subdomain(likely.replace("/", ".")):
            hint = f"did you mean {likely}? {hint}"
        raise UserError(f"{word!r} is not the name of a claim", hint)
    if within and namespace_in([word]) not in ("", within):
        raise UserError(f"{word} is not in the namespace {within}")
    return name


def namespace_in(words: Sequence[str]) -> str:
    """The namespace that claims are named with, as in `shop/db`. It is empty if they are named without one.

    Raises:
        UserError: when they are named with several.
    """
    named = {word.rpartition("/")[0] for word in words} - {"", *CLAIM_KIND_SPELLINGS}
    if len(named) > 1:
        raise UserError(f"the claims must be in one namespace, not in {several(sorted(named))}")
    return named.pop() if named else ""


def claim_names(words: Sequence[str], within: str = "") -> list[str]:
    """The names of claims, each once."""
    return list(dict.fromkeys(claim_name(word, within) for word in words))


def node_name(option: str, name: str) -> str:
    """An option's value, checked to be a node's name. Anything else is a UserError."""
    if names.subdomain(name):
        raise UserError(f"{option}: {name!r} is not the name of a node")
    return name


async def existing_claims(requests: VolumeRequests, words: Sequence[str]) -> list[str]:
    """The claims' names, once all are known to exist."""
    return [(await requests.claim(name)).name for name in claim_names(words)]


async def tell_stakes(
    requests: VolumeRequests,
    incoming: Mapping[str, Copy | None],
    *,
    overwrite: bool,
    trash: Sequence[Item] | None = None,
    backups: Sequence[Backup] | None = None,
    earlier: Collection[str] = (),
) -> None:
    """Print what filling these claims replaces or passes over. `trash` and `backups` spare listing those again.

    `earlier` has the UIDs of the earlier namespaces that the files are from.
    """
    for uid in sorted(earlier):
        tell(
            f"warning: these files are of an earlier namespace of that name, and the users of {requests.namespace} get "
            f"them. Its UID was {uid}"
        )
    claims = [await requests.find(name) for name in incoming]
    if all(claim is not None and claim.spec.get("volumeName") for claim in claims):
        if not overwrite:
            return
        # Only files of a known age can be compared with those in the trash.
        trash, backups = trash if any(incoming.values()) else (), ()
    facts = await fact_reader.gather(
        requests.api, requests.namespace, trash=trash, backups=backups, patience=fact_reader.BRIEF
    )
    facts = replace(facts, adopted=frozenset(earlier))
    for name, copy in incoming.items():
        for line in stakes.describe_filling(facts, name, copy, datetime.now(UTC), overwrite=overwrite):
            tell(line)


def print_results(action: str, results: Mapping[str, Result]) -> None:
    """Print each claim's result. A failed result is a UserError."""
    if failed := [result.message for result in results.values() if result.phase == "Failed"]:
        raise UserError(printable(f"the {action} of {', '.join(results)} failed: {failed[0]}"))
    for name, result in results.items():
        typer.echo(printable(f"{name}: {result.message}"))
        for warning in result.warnings:
            tell(f"warning: {warning}")
