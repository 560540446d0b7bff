"""dns-lexicon, which masters need for certificates by DNS-01. Reads the metadata of installed packages, and runs pip.

It is installed beside Kybern only on request. Upgrades keep that environment, so it stays.
"""

from __future__ import annotations

import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

from kybern.errors import UserError
from kybern.host import package_data
from kybern.host.download import pip_reason

LIBRARY = "dns-lexicon"
_PIP_TIMEOUT = 600


def install_command(provider: str) -> str:
    """What an administrator types on a master."""
    return f"sudo kybern install --dns-provider {provider}"


def is_installed(name: str) -> bool:
    """Whether this environment has the package. Nothing is imported."""
    try:
        metadata.distribution(name)
    except metadata.PackageNotFoundError:
        return False
    return True


def missing(provider: str) -> list[str]:
    """The packages that are not installed: the library, or those that it needs for this provider alone."""
    if not is_installed(LIBRARY):
        return [LIBRARY]
    extra = re.compile(rf"""([\w.-]+).*;.*extra == ["']{re.escape(provider)}["']""")
    needed = (match[1] for line in metadata.requires(LIBRARY) or () if (match := extra.match(line)))
    return [name for name in needed if not is_installed(name)]


def providers() -> list[str]:
    """The names of the installed library's providers."""
    folder = Path(str(metadata.distribution(LIBRARY).locate_file("lexicon/_private/providers")))
    return sorted(path.stem for path in folder.glob("[a-z]*.py"))


def install(provider: str = "", wheels: Path | None = None) -> None:
    """Install the library, or bring it to the tested version. With `wheels`, pip looks only in that folder.

    Raises:
        UserError: when pip fails.
    """
    wanted = f"{LIBRARY}[{provider}]" if provider else LIBRARY
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
    source = [] if wheels is None else ["--no-index", f"--find-links={wheels.absolute().as_uri()}"]
    command = [*pip, *source, f"--constraint={package_data.constraints()}", wanted]
    remedy = "without internet access, add --wheels with the folder `wheels` of an offline bundle"
    try:
        # With a stricter umask, only root could read the packages.
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_PIP_TIMEOUT, umask=0o022)
    except subprocess.TimeoutExpired as error:
        reason = pip_reason((error.stderr or b"").decode(errors="replace"))
        raise UserError(f"cannot install {wanted} within {_PIP_TIMEOUT} s: {reason}", remedy) from error
    if done.returncode != 0:
        raise UserError(f"cannot install {wanted}: {pip_reason(done.stderr)}", remedy)
