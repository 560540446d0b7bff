"""Renews the token in an administrator's kubeconfig, using that token, so that it never expires on a laptop in use.

A command that runs on a terminal asks `is_due` when it loads the kubeconfig, in `cli.util.kubeconfig`, and then
calls `renew`. The old token stays valid, so that command continues with it.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path

from cli.cluster.users import tokens
from kybern import atomic_file
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.client.objects import ObjectsClient

# A token is renewed when this share of its life is left, as the machines' certificates are.
_RENEWAL_SHARE = 1 / 3
# A token with a shorter lifetime is not renewed, because its issuer meant it to expire.
_MIN_LIFETIME = timedelta(days=365)


def is_due(token: str, now: datetime) -> bool:
    """Return whether this is a user's token for a year or more, and in the last third of its life. Pure."""
    claims = tokens.claims_of(token)
    if claims is None or claims.issued is None or claims.namespace != USERS_NAMESPACE:
        return False
    lifetime = claims.expires - claims.issued
    return lifetime >= _MIN_LIFETIME and timedelta(0) < claims.expires - now < lifetime * _RENEWAL_SHARE


async def renew(api: ObjectsClient, token: str, files: Sequence[Path]) -> datetime | None:
    """Request a new token, and put it into the kubeconfigs that have `token`. Return its expiry, or None if unchanged.

    Only the token changes, so comments and other clusters' entries stay as they are.

    Raises:
        StatusError: when the API refuses, as it does for a user who is no administrator.
        OSError: when a file cannot be written.
    """
    from cli.cluster.users import accounts  # noqa: PLC0415 - slow, and each command on a terminal asks `is_due`

    claims, kubeconfigs = tokens.claims_of(token), _holding(token, files)
    if claims is None or not kubeconfigs:
        return None
    # The files are first rewritten unchanged, to prove that they are writable. Issuing a token notes its expiry on the
    # account, which would silence the expiry warning even if the token could not be saved.
    for file, encoding in kubeconfigs.items():
        _replace(file, encoding, token, token)
    credential = await accounts.issue(api, claims.name, _MIN_LIFETIME)
    # With a short `max_token_ttl`, the new token may end before the old one.
    if credential.expires <= claims.expires:
        return None
    for file, encoding in kubeconfigs.items():
        _replace(file, encoding, token, credential.token)
    return credential.expires


def _holding(token: str, files: Sequence[Path]) -> dict[Path, str]:
    """The kubeconfigs that have the token, each with its encoding."""
    from kybern.config.yaml_file import encoding_of  # noqa: PLC0415 - each command on a terminal loads this module

    encodings = {file.resolve(): encoding_of(file.read_bytes()) for file in files if file.is_file()}
    return {file: encoding for file, encoding in encodings.items() if token.encode(encoding) in file.read_bytes()}


def _replace(file: Path, encoding: str, old: str, new: str) -> None:
    status = file.stat()

    def keep_owners(made: Path) -> None:
        # Under sudo, the new file must not become root's.
        os.chown(made, status.st_uid, -1)
        # Without sudo, only a member of the group may keep it. After `sudo chown ada FILE`, ada is no member.
        with contextlib.suppress(PermissionError):
            os.chown(made, -1, status.st_gid)

    with atomic_file.replacing(file, mode=status.st_mode & 0o777, verify=keep_owners) as stream:
        stream.write(file.read_bytes().replace(old.encode(encoding), new.encode(encoding)))
