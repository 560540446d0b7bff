"""This node's key for WireGuard: the public half is in the Node's annotation, the private one never leaves the host."""

from __future__ import annotations

import base64
import binascii
import errno
import hmac
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from kybern import atomic_file

ANNOTATION = "kybern.io/wireguard-public-key"
_LENGTH = 32
# The private key that this process has last read from each file.
_last_read: dict[Path, str] = {}


@dataclass(frozen=True)
class KeyPair:
    """Both halves as `wg` writes them."""

    private: str
    public: str

    def __repr__(self) -> str:
        return f"KeyPair(public={self.public!r})"


def load_or_generate(path: Path) -> KeyPair:
    """The key in the file; a new one when there is no file. A file that was damaged since the last call is restored.

    Raises:
        OSError: when the file cannot be read or written, or has no key in it.
    """
    try:
        text = path.read_text(encoding="ascii").strip()
    except FileNotFoundError:
        text = base64.b64encode(X25519PrivateKey.generate().private_bytes_raw()).decode()
        atomic_file.write(path, f"{text}\n".encode())
    except UnicodeDecodeError:
        text = ""
    if not is_key(text):
        if not (text := _last_read.get(path, "")):
            raise OSError(errno.EINVAL, f"{path} is not a WireGuard key; remove it to have a new one generated")
        atomic_file.write(path, f"{text}\n".encode())
    _last_read[path] = text
    private = X25519PrivateKey.from_private_bytes(base64.b64decode(text))
    return KeyPair(text, base64.b64encode(private.public_key().public_bytes_raw()).decode())


def is_key(text: str) -> bool:
    """Whether it is a key as `wg` writes them; what an annotation says goes into a configuration only then."""
    try:
        return len(text) == 44 and len(base64.b64decode(text, validate=True)) == _LENGTH
    except (binascii.Error, ValueError):
        return False


def shared_secret(path: Path, public: str) -> bytes:
    """A secret for probes that only this node and the one with that public key can derive; empty for a weak key.

    Raises:
        OSError: as `load_or_generate`.
    """
    private = X25519PrivateKey.from_private_bytes(base64.b64decode(load_or_generate(path).private))
    try:
        agreed = private.exchange(X25519PublicKey.from_public_bytes(base64.b64decode(public)))
    except ValueError:
        return b""
    return hmac.digest(agreed, b"kybern path probe", "sha256")
