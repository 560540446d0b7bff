"""Which keys sign and verify service account tokens. Reads the key's file, and the record of a replacement."""

from __future__ import annotations

import logging
from pathlib import Path

from kybern.bootstrap import ca_replacement
from kybern.bootstrap.ca_replacement import Stage
from kybern.bootstrap.certificates import TOKEN_KEY_FILE
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.tls import file_stamp
from master.auth.service_account_tokens import SigningKey, TokenKeys, load_signing_key, parse_signing_key

log = logging.getLogger(__name__)


def keys_at(stage: Stage, old: SigningKey, new: SigningKey) -> TokenKeys:
    """The keys in a stage of a replacement. Pure."""
    if stage < Stage.REFUSE_OLD_CAS:
        return TokenKeys(old, old)
    return TokenKeys(
        signing=old if stage < Stage.NEW_POD_TOKENS else new,
        accepted=new,
        retiring=old if stage < Stage.REFUSE_OLD_TOKENS else None,
        only_for_nodes=stage < Stage.ISSUE_AGAIN,
    )


class TokenKeyFiles:
    """A master's keys, which are read again whenever a replacement has moved on."""

    def __init__(self, path: Path) -> None:
        """Read the keys.

        Raises:
            StartupError: when a file cannot be read, or is invalid.
        """
        self._path = path
        self._record = path.with_name(ca_replacement.FILE_NAME)
        self._stamp = file_stamp(self._record)
        self._keys = self._read()

    def current(self) -> TokenKeys:
        """The keys of the most recent valid files."""
        # A record that has gone missing must not bring the old key back.
        if (stamp := file_stamp(self._record)) not in (None, self._stamp):
            try:
                self._keys, self._stamp = self._read(), stamp
            except StartupError as error:
                log.warning("the previous keys of service account tokens are still in use: %s", error)
        return self._keys

    def _read(self) -> TokenKeys:
        key = load_signing_key(self._path)
        try:
            replacement = ca_replacement.read(self._path.parent)
        except UserError as error:
            raise StartupError(str(error)) from error
        if replacement is None or replacement.stage is Stage.FINISHED:
            return TokenKeys(key, key)
        return keys_at(replacement.stage, key, parse_signing_key(replacement.new[TOKEN_KEY_FILE], self._record))
