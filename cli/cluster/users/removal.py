"""Removes a user and revokes the credentials that the user has made. Reports what is revoked, and what stays valid.

`kybern user remove` calls `plan`, shows the result for confirmation, and then calls `carry_out`. A user is a
ServiceAccount in `USERS_NAMESPACE`. These terms are from `kybern.api.records.users.makers`:

- A credential's makers are the users through whose hands it came, in order. If ada adds bob, and bob requests a token,
  that token's makers are ada and bob. Removing either revokes it, unless `--keep` spares bob when ada is removed.
- A user's ledger is a ConfigMap that lists the credentials which the user has made, and which have no API object.
- A revocation is an entry in a ConfigMap, by which the masters refuse credentials. Unlike the deletion of an account,
  it stays in force after a restore of the store.

All coroutines raise StatusError when the API refuses or does not answer.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from cli.cluster.users import accounts, revocation_client
from cli.cluster.users.accounts import ignoring
from cli.cluster.users.tokens import claims_of
from kybern import pki
from kybern.api import wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.records.users import makers
from kybern.api.records.users.accounts import Right
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.records.users.makers import MADE_BY, Made, MadeKind, Makers
from kybern.api.resources import CONFIG_MAPS, SECRETS, SERVICE_ACCOUNTS
from kybern.api.types import ConfigMap, Object, decode
from kybern.api.types.rbac import RoleBinding
from kybern.bootstrap import tokens
from kybern.client.kubeconfig import Access
from kybern.client.objects import ObjectsClient
from kybern.clock import rfc3339
from kybern.errors import UserError
from kybern.formatting import several

_TOKEN_TYPES = (tokens.SECRET_TYPE, wellknown.SECRET_TYPE_SERVICE_ACCOUNT_TOKEN)
_MAX_NAMED = 10


@dataclass(slots=True)
class Plan:
    """The effects of removing a user. `ends` describes the credentials that are revoked, and `leaves` what remains."""

    name: str
    rights: list[Right]
    # The user's name and UID, as `makers.maker` joins them. It is empty if an interrupted removal has deleted the
    # account.
    who: str = ""
    # The users whose credentials are spared although this user has made them, in the same form as `who`.
    kept: list[str] = field(default_factory=list)
    ends: list[str] = field(default_factory=list)
    leaves: list[str] = field(default_factory=list)
    secrets: list[Object] = field(default_factory=list)
    # The machines that got certificates with the user's join token, and are not in the cluster. They are revoked too.
    machines: list[str] = field(default_factory=list)

    @property
    def keys(self) -> list[str]:
        """The keys that this removal adds to the revocations: the user's own, and one for each spared user."""
        own = makers.revocation_key(makers.name_and_uid(self.who)[1])
        return [own, *(makers.kept_key(self.who, other) for other in self.kept)] if self.who else []


def makers_of(access: Access) -> Makers:
    """Return the users through whom a kubeconfig's credential was made, including its own user."""
    if (claims := claims_of(access.token)) is not None:
        return claims.makers
    with contextlib.suppress(ValueError):
        return pki.identity_of_pem(access.certificate).makers
    return ()


async def plan(api: ObjectsClient, name: str, keep: Collection[str] = (), caller: Makers = ()) -> Plan:
    """Find out what removing a user does. The credentials of the users in `keep`, and the `caller`'s, are spared.

    Raises:
        UserError: when there is no such user, or the caller would be locked out.
    """
    result = Plan(name, await accounts.rights_of(api, name))
    if (account := await accounts.find(api, SERVICE_ACCOUNTS, name)) is None:
        return result
    result.who = makers.maker(name, account.uid)
    for other in dict.fromkeys(keep):
        accounts.check_name(other)
        if other == name or (other_account := await accounts.find(api, SERVICE_ACCOUNTS, other)) is None:
            raise UserError(f"--keep {other}: must be another user", "`kybern user list` shows the users")
        result.kept.append(makers.maker(other, other_account.uid))
    # The last maker of the caller's credential is the user who acts. If the removed user is only an earlier maker, the
    # caller is spared, because the removal would otherwise revoke the caller's own credential.
    if caller[-1:] == (result.who,):
        raise UserError(
            f"you are {name}, or use a credential that {name} has made; nothing was changed",
            "another administrator, or root on a master, can do it",
        )
    if result.who in caller and caller[-1] not in result.kept:
        result.kept.append(caller[-1])
    await _find_credentials(api, result)
    if not _is_administrator(result.rights) and (
        reached := within_reach(result.rights, await accounts.all_bindings(api))
    ):
        result.leaves.append(
            f"Pods' tokens and token Secrets stay valid, and {name} may have copied those of these service accounts, "
            f"which have roles: {several(reached, _MAX_NAMED)}. Creating an account again ends its tokens. Also check "
            f"the workloads that {name} could change."
        )
    if MADE_BY not in account.metadata.annotations:
        result.leaves.append(
            f"Credentials that {name} made before the upgrade to 0.4 are not recorded, and still work. "
            "`kybern cluster replace-ca` ends them."
        )
    return result


async def carry_out(connect: revocation_client.Connect, planned: Plan) -> Plan:
    """Remove the user, and return what was done, with warnings in `leaves`. An interrupted removal can be repeated."""
    api, name = connect(), planned.name
    done = Plan(name, planned.rights, planned.who, planned.kept)
    warnings: list[str] = []
    stored: Mapping[str, str] = {}
    try:
        stored = await revocation_client.store(api, done.keys)
    except StatusError as error:
        # The removal continues without a stored revocation, because deleting the account ends the same credentials. But
        # that does not survive a restore of the store, and cannot spare the users in `kept`.
        if done.kept or error.code == 503:
            raise
        warnings.append(f"A restore of the store would bring {name} back, since no revocation was stored: {error}")
    if done.who:
        # The credentials are listed again, because the user may have made more while the administrator read the plan.
        await _find_credentials(api, done)
        done.leaves += [line for line in planned.leaves if line not in done.leaves]
    if stored and done.machines:
        stored = {
            **stored,
            **await revocation_client.store(api, [k for m in done.machines for k in revocation_client.keys_of(m)]),
        }
    for secret in done.secrets:
        # A Secret that may not be deleted is harmless, because its token is refused anyway.
        with ignoring(Reason.FORBIDDEN):
            await accounts.delete_at_once(api, SECRETS, secret.name, secret.namespace)
    for right in await accounts.remove(api, name):
        done.leaves.append(f"The binding {right.binding} stays, and would give a new user {name} {right}.")
    if _is_administrator(done.rights):
        done.leaves.append(f"{name} was an administrator. SSH keys, and credentials that {name} has read, still work.")
    done.leaves += [*warnings, *await revocation_client.warnings_after_removal(connect, stored)]
    return done


def _is_administrator(rights: Sequence[Right]) -> bool:
    return any(right.role == "cluster-admin" and not right.namespace for right in rights)


def within_reach(rights: Sequence[Right], bindings: Sequence[RoleBinding]) -> list[str]:
    """Return the service accounts with roles whose tokens a user with these rights could get by running a pod. Pure."""
    namespaces = {right.namespace for right in rights if right.role != "view"}
    bound = {
        (subject.namespace or binding.namespace, subject.name)
        for binding in bindings
        for subject in binding.subjects
        if subject.kind == "ServiceAccount"
    }
    return [f"{where}/{name}" for where, name in sorted(bound) if where != USERS_NAMESPACE and namespaces & {"", where}]


async def _find_credentials(api: ObjectsClient, result: Plan) -> None:
    """Find the credentials that the user has made, and add them to the plan `result`."""
    revocations, ledger, secrets = dict.fromkeys(result.keys, ""), None, []
    try:
        revocations |= await revocation_client.stored(api)
        ledger = await accounts.read(api, CONFIG_MAPS, makers.ledger_name(makers.name_and_uid(result.who)[1]))
        for kind in _TOKEN_TYPES:
            secrets += [decode(item, Object) for item in (await api.list(SECRETS, fields=f"type={kind}")).items]
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        result.leaves.append(f"The credentials that {result.name} made are revoked too, but you may not list them all.")
    data = decode(ledger, ConfigMap).data if ledger is not None else {}
    made = [entry for entry in makers.entries_of(data, rfc3339(pki.utc_now())) if not await _has_ended(api, entry)]
    has_machines = any(entry.kind in (MadeKind.NODE, MadeKind.MASTER) for entry in made)
    describe(result, made, secrets, revocations, await revocation_client.machines(api) if has_machines else ())


async def _has_ended(api: ObjectsClient, entry: Made) -> bool:
    """Return whether an entry is for the tokens of a service account that has been deleted since."""
    namespace, _, account = entry.name.partition("/")
    if entry.kind == MadeKind.TOKEN and account:
        try:
            await api.read(SERVICE_ACCOUNTS, account, namespace)
        except StatusError as error:
            return error.reason == Reason.NOT_FOUND
    return False


def describe(
    result: Plan,
    made: Sequence[Made],
    secrets: Sequence[Object],
    revocations: Mapping[str, str],
    machines: Collection[str],
) -> None:
    """Add each credential that a user has made to the plan's `ends` or `leaves`. `machines` are the cluster's own."""
    name = result.name

    def ends(chain: Makers) -> bool:
        return result.who in makers.effective_makers(chain, revocations)

    for entry in sorted(made, key=lambda entry: (entry.kind, entry.name)):
        if ends(entry.makers):
            _describe_entry(result, entry, machines)
    for secret in secrets:
        if ends(makers.annotated(secret.metadata.annotations)):
            result.secrets.append(secret)
            if account := secret.metadata.annotations.get(wellknown.ANNOTATION_SERVICE_ACCOUNT_NAME):
                result.ends.append(f"the token in the Secret {secret.namespace}/{secret.name}")
                result.leaves.append(_account_stays(secret.namespace, account))
            else:
                result.ends.append(f"the join token {secret.name.removeprefix(tokens.PREFIX)}")
    spared = (who for entry in made for who in entry.makers if makers.kept_key(result.who, who) in revocations)
    for other, _ in map(makers.name_and_uid, [*result.kept, *spared]):
        result.leaves.append(f"The credentials of {other} stay valid, also those of which {name} may have a copy.")
    result.ends, result.leaves = list(dict.fromkeys(result.ends)), list(dict.fromkeys(result.leaves))


def _describe_entry(result: Plan, entry: Made, machines: Collection[str]) -> None:
    """Add the lines about one credential that the user has made to the plan."""
    if not entry.name:
        result.ends.append(f"further {entry.kind}s, too many to list")
    elif entry.kind == MadeKind.TOKEN:
        namespace, _, account = entry.name.partition("/")
        if namespace != USERS_NAMESPACE:
            result.ends.append(f"tokens for the service account {entry.name}")
            result.leaves.append(_account_stays(namespace, account))
        elif account != result.name:
            result.ends.append(f"kubeconfigs for the user {account}")
            result.leaves.append(_account_stays(namespace, account))
    elif entry.kind == MadeKind.CERTIFICATE:
        result.ends.append(f"certificates for {entry.name}")
    elif entry.kind in (MadeKind.NODE, MadeKind.MASTER):
        joined = f"joined with a token of {result.name}"
        if entry.name in machines:
            result.leaves.append(f"The {entry.kind} {entry.name} has {joined}, and stays in the cluster.")
        else:
            result.machines.append(entry.name)
            result.ends.append(f"the certificates of {entry.name}, which has {joined} and is not in the cluster")
        if entry.kind == MadeKind.MASTER:
            result.leaves.append(f"{entry.name} got the CAs' keys, which only `kybern cluster replace-ca` ends.")
    else:
        result.leaves.append(f"A {entry.kind} for {entry.name} stays valid until {entry.expires}.")


def _account_stays(namespace: str, account: str) -> str:
    if namespace == USERS_NAMESPACE:
        return f"The user {account} stays. `kybern user renew {account}` writes a new kubeconfig."
    return f"The service account {namespace}/{account} stays, with its roles and its pods' tokens."
