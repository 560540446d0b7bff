"""Data files that come with Kybern: systemd units, the installer, the example and the versions of libraries."""

from __future__ import annotations

from pathlib import Path

# Their locations in an installed package (see pyproject.toml) and in a checkout.
_PACKAGE = Path(__file__).resolve().parents[1] / "share"
_CHECKOUT = Path(__file__).resolve().parents[2]


def units() -> Path:
    """The folder of the systemd units."""
    return _first_existing(_PACKAGE / "systemd", _CHECKOUT / "deploy" / "systemd")


def example() -> Path:
    """`examples/hello.yaml`. The other examples lie beside it."""
    return _first_existing(_PACKAGE / "examples" / "hello.yaml", _CHECKOUT / "examples" / "hello.yaml")


def constraints() -> Path:
    """`constraints.txt`, with the tested versions of libraries."""
    return _first_existing(_PACKAGE / "constraints.txt", _CHECKOUT / "constraints.txt")


def installer() -> Path:
    """`deploy/install.sh`."""
    return _first_existing(_PACKAGE / "install.sh", _CHECKOUT / "deploy" / "install.sh")


def uninstaller() -> Path:
    """`deploy/uninstall.sh`."""
    return _first_existing(_PACKAGE / "uninstall.sh", _CHECKOUT / "deploy" / "uninstall.sh")


def _first_existing(*places: Path) -> Path:
    return next((place for place in places if place.exists()), places[0])
