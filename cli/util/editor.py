"""Lets the user edit a text, as `kubectl edit` does."""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kybern.errors import UserError


@contextmanager
def edit_text(text: str, prefix: str, suffix: str) -> Iterator[str]:
    """The text after the user has edited it. If the block raises a `UserError`, the file is kept and named.

    Raises:
        UserError: when the editor fails, or the file is not UTF-8.
    """
    editor = next((value for name in ("KUBE_EDITOR", "VISUAL", "EDITOR") if (value := os.environ.get(name))), "vi")
    descriptor, name = tempfile.mkstemp(suffix, prefix)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
    path = Path(name)
    # Through the shell, because the variable may hold arguments (`code --wait`).
    if code := subprocess.run(["/bin/sh", "-c", f"{editor} {shlex.quote(name)}"], check=False).returncode:
        path.unlink(missing_ok=True)
        raise UserError(f"the editor {editor} exited with {code}; nothing was changed", "$EDITOR chooses another one")
    kept = f"nothing was changed; your text is in {path}"
    try:
        yield path.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError as error:
        raise UserError("the file was not saved as UTF-8", kept) from error
    except UserError as error:
        raise UserError(str(error), kept) from error
    path.unlink(missing_ok=True)
