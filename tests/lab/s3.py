"""An S3 server for backups: MinIO, which must be on the PATH."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

KEYS = {"AWS_ACCESS_KEY_ID": "team", "AWS_SECRET_ACCESS_KEY": "team-secret"}


@contextlib.contextmanager
def server(address: str, folder: Path, wrapper: Sequence[str] = ()) -> Iterator[None]:
    """Serve the folders in `folder / "buckets"` at HOST:PORT. `wrapper` goes before the command."""
    variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    variables |= dict(zip(("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"), KEYS.values(), strict=True))
    command = [*wrapper, "minio", "server", "--quiet", f"--address={address}", str(folder / "buckets")]
    with subprocess.Popen(command, env=variables) as process:
        try:
            yield
        finally:
            process.kill()
