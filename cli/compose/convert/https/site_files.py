"""Reads the secrets and configs that a site names: its users, its certificate and its error page.

Methods raise ValueError with a message that never contains any part of a secret.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode
from dataclasses import dataclass, field

import msgspec

from cli.compose import naming
from cli.compose.convert.service.config_objects import content_object, content_of
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage.volumes import contents_of
from cli.compose.load.definitions import declared_name, is_external
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project, did_you_mean
from cli.compose.load.yaml_tags import decode_text
from cli.compose.notes import Notes
from kybern.api.records.ingress import htpasswd
from kybern.api.records.ingress.ingress_annotations import MAX_PAGE_BYTES
from kybern.api.types import Secret
from kybern.document import Document
from kybern.formats import sha_crypt

# Matches a password that is hashed already. Even a hash that the proxy cannot check must be recognized, so that it is
# refused rather than taken for the password itself.
_LIKE_A_HASH = re.compile(r"\$+(?:apr1|[0-9][a-z]?|y|argon2[a-z]*)\$|\{S?SHA\}")
_OWN_HASH = re.compile(r"\$6\$([0-9a-f]{16})\$.*")


class _MissingError(ValueError):
    """This computer lacks the file or the variable."""


@dataclass
class SiteFiles:
    """Collects the Secrets that the routes need."""

    project: Project
    settings: ConvertOptions
    notes: Notes
    secrets: dict[str, Document] = field(default_factory=dict)
    # Stored (0.6.0): the Secrets whose hashes it made without a salt, and whose users and passwords stay the same.
    rehashed: set[tuple[str, str]] = field(default_factory=set)

    def users(self, name: str) -> str:
        """Add the Secret for the users in a Compose secret, and return its name."""
        if external := self._external(name, "an htpasswd file in the key auth"):
            return external
        secret = self._name("users", name)
        passwords = _passwords(self._text_or_applied(name, secret, "auth"))
        # After `down`, the project has a new salt. New hashes would then be reported as new passwords.
        last = content_of(self.settings.last_manifests.get(("Secret", secret), {}), "auth")
        lines = (self._applied(secret, "auth") or last or b"").decode(errors="replace").split()
        before = dict(line.partition(":")[::2] for line in lines)
        salt = f"{self.settings.salt} {secret}"
        hashes = {user: _hashed(text, before.get(user, ""), f"{salt} {user}") for user, text in passwords.items()}
        if before.keys() == hashes.keys() and all(before[u] in (hashes[u], _unsalted(passwords[u])) for u in hashes):
            self.rehashed.add(("Secret", secret))
        text = "\n".join(f"{user}:{hashed}" for user, hashed in hashes.items())
        document = content_object("Secret", secret, {"auth": text.encode()})
        htpasswd.users_of(document["data"], by_key=False)
        return self._keep(document)

    def certificate(self, chain: str, key: str) -> tuple[str, list[str] | None]:
        """Add the TLS Secret for two Compose secrets. Returns its name, and its host names unless it is external."""
        from kybern import tls_secrets  # noqa: PLC0415 - few projects need its library

        if external := self._external(chain, "the keys tls.crt and tls.key"):
            return external, None
        secret = self._name("certificate", chain)
        texts = {part: self._text_or_applied(n, secret, part) for part, n in (("tls.crt", chain), ("tls.key", key))}
        if "BEGIN CERTIFICATE" not in texts["tls.crt"]:
            raise ValueError(f"the secret {chain} has no certificate in the format PEM")
        if "PRIVATE KEY" not in texts["tls.key"] or "ENCRYPTED" in texts["tls.key"]:
            raise ValueError(f"the secret {key} has no private key without a passphrase; name one with `key:`")
        document = content_object("Secret", secret, {part: text.encode() for part, text in texts.items()})
        pem = tls_secrets.key_pair_pem(msgspec.convert({**document, "metadata": {"name": key}}, Secret))
        return self._keep({**document, "type": "kubernetes.io/tls"}), tls_secrets.certificate_names(pem)

    def page(self, name: str) -> str:
        """Return the text of the Compose config with a site's error page."""
        text = self._text("configs", name)
        if not 0 < (size := len(text.encode())) <= MAX_PAGE_BYTES:
            raise ValueError(f"the config {name} must have 1 to {MAX_PAGE_BYTES} bytes, and has {size}")
        return text

    def _name(self, kind: str, name: str) -> str:
        # The name includes the project's, because projects may share a namespace.
        return f"https-{kind}-{naming.label(name)}.{self.project.name}"

    def _keep(self, document: Document) -> str:
        name: str = document["metadata"]["name"]
        if self.secrets.setdefault(name, document) != document:
            raise ValueError(f"two different secrets would both be the Secret {name}; rename one of them")
        return name

    def _external(self, name: str, contents: str) -> str:
        if not is_external("secrets", name, definition := self.project.secrets.get(name)):
            return ""
        label = naming.label(declared_name(name, definition))
        self.notes.add(
            "", f"secrets.{name}", f"it is external: the namespace must have a Secret {label} with {contents}"
        )
        return label

    def _applied(self, secret: str, key: str) -> bytes | None:
        return content_of(self.settings.applied.get(("Secret", secret), {}), key)

    def _text_or_applied(self, name: str, secret: str, key: str) -> str:
        try:
            return self._text("secrets", name)
        except _MissingError as error:
            # Secrets are rarely in git, so a colleague's checkout may lack the file. Keep what the cluster has.
            if (contents := self._applied(secret, key)) is None:
                raise
            self.notes.add("", f"secrets.{name}", f"{error}; the Secret keeps the contents that it has in the cluster")
            return contents.decode(errors="replace")

    def _text(self, part: str, name: str) -> str:
        definitions = getattr(self.project, part)
        if name not in definitions:
            # The message does not quote the value, because the user may have written the password itself there.
            example = f"`{part}: {{NAME: {{file: ./FILE}}}}`"
            raise ValueError(f"it must be the NAME of a top-level {example}{did_you_mean(name, definitions)}")
        contents, _, missing = contents_of(self.project, Fields(definitions[name], f"{part}.{name}"), part)
        if contents is None:
            raise _MissingError(missing)
        return re.sub(r"\r\n?", "\n", decode_text(contents, f"{part}.{name}"))


def _hashed(password: str, before: str, seed: str) -> str:
    """Return a password's hash: the one from `before` if that still fits, so that `up` sees no change."""
    if _LIKE_A_HASH.match(password):
        return password
    if (own := _OWN_HASH.fullmatch(before)) and sha_crypt.hashed(password, own[1]) == before:
        return before
    return sha_crypt.hashed(password, hashlib.sha256(seed.encode()).hexdigest()[: sha_crypt.MAX_SALT_LENGTH])


def _unsalted(password: str) -> str:
    return f"{{SHA}}{b64encode(hashlib.sha1(password.encode(), usedforsecurity=False).digest()).decode()}"


def _passwords(text: str) -> dict[str, str]:
    """Parse lines of `USER:PASSWORD`."""
    users: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        user, _, password = map(str.strip, line.partition(":"))
        if not password:
            raise ValueError(f"line {number} of the secret must be USER:PASSWORD")
        if user in users:
            raise ValueError(f"line {number} of the secret repeats a user")
        users[user] = password
    if not users:
        raise ValueError("the secret needs a line USER:PASSWORD")
    return users
