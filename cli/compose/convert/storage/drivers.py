"""Converts a named volume's `driver` and `driver_opts` to an NFS or SMB mount, and refuses other drivers. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from cli.compose import naming
from cli.compose.convert.service.config_objects import content_object
from cli.compose.convert.service.pod_builder import PodBuilder
from kybern.api.records import smb
from kybern.document import Document

_NFS = ("nfs", "nfs4")
_SMB = ("cifs", "smb3")
_CREDENTIALS = {
    **{key: key for key in smb.CREDENTIALS},
    **{"user": "username", "pass": "password", "dom": "domain", "workgroup": "domain"},
}
# Mount options that are ignored, because they are defaults or only matter in /etc/fstab.
_WITHOUT_EFFECT = ("", "_netdev", "nofail", "auto", "noauto", "defaults", "rw")


class UnsupportedError(Exception):
    """Raised with the reason why a volume cannot be mounted as its file says."""


def options_of(settings: Mapping[str, str | None]) -> list[str]:
    """Return the mount options in `driver_opts.o`. Two commas stand for a literal one, as in a password."""
    return [option.replace("\0", ",") for option in (settings.get("o") or "").replace(",,", "\0").split(",")]


def is_plain(driver: str, settings: Mapping[str, str | None]) -> bool:
    """Return whether Docker stores the volume's files itself, so that a claim can replace it."""
    kind = settings.get("type")
    return driver == "local" and (kind == "tmpfs" or not (kind or settings.get("device")))


def is_nfs(settings: Mapping[str, str | None]) -> bool:
    """Return whether `driver_opts` describe an NFS share that names its server in `addr`."""
    return settings.get("type") in _NFS and any(option.startswith("addr=") for option in options_of(settings))


def share(pod: PodBuilder, key: str, driver: str, settings: Mapping[str, str | None]) -> Document:
    """Return the pod's volume source for an NFS or SMB share.

    Raises:
        UnsupportedError: when it is no share, or one that nodes do not mount.
    """
    kind, device = settings.get("type"), settings.get("device") or ""
    options = [option for option in options_of(settings) if option not in _WITHOUT_EFFECT]
    if kind in _NFS:
        return _nfs(pod, key, device, options)
    if driver == "local" and kind in _SMB:
        return _smb(pod, key, device, options)
    raise UnsupportedError(
        f"nodes have no driver {driver}" if driver != "local" else f"nodes do not mount {kind or device}"
    )


def _nfs(pod: PodBuilder, key: str, device: str, options: list[str]) -> Document:
    host, _, path = device.rpartition(":")
    server = next((option.removeprefix("addr=") for option in options if option.startswith("addr=")), host.strip("[]"))
    if not server:
        raise UnsupportedError("it names no server; add `o: addr=SERVER`")
    if others := [option for option in options if option != "ro" and not option.startswith("addr=")]:
        text = f"{', '.join(others)}: it is mounted with the node's defaults; a PersistentVolume has mountOptions"
        pod.building.notes.add("", f"volumes.{key}.driver_opts", text)
    return {"nfs": {"server": server, "path": path}}


def _smb(pod: PodBuilder, key: str, device: str, options: list[str]) -> Document:
    pairs = [option.partition("=")[::2] for option in options]
    secret = {_CREDENTIALS[name]: value.encode() for name, value in pairs if name in _CREDENTIALS}
    others = [option for option in options if option.partition("=")[0] not in _CREDENTIALS]
    source = device.replace("\\", "/")
    if "credentials" in dict(pairs):
        raise UnsupportedError("nodes read no file of credentials; write `username=${USER},password=${PASSWORD}`")
    # With a password, options are reported only by their number. An unescaped comma splits the password, so an invalid
    # option may be a part of it.
    if problem := smb.problem_of(source, () if "password" in secret else others):
        raise UnsupportedError(problem)
    if wrong := [number for number, each in enumerate(options, 1) if each in others and smb.problem_of(source, [each])]:
        raise UnsupportedError(
            f"nodes do not allow option number {wrong[0]} in `o`; a comma in a password is written twice"
        )
    attributes = {smb.SOURCE: source, **({smb.OPTIONS: ",".join(others)} if others else {})}
    volume: Document = {"driver": smb.DRIVER, "volumeAttributes": attributes}
    if secret:
        name = naming.label(f"smb-{key}-{pod.building.project.name}")
        pod.building.add_object(content_object("Secret", name, secret))
        pod.depend(secret)
        volume["nodePublishSecretRef"] = {"name": name}
    return {"csi": volume}
