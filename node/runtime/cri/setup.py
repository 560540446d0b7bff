"""What a CRI runtime needs before it makes sandboxes: a CNI configuration, and an image with a program that waits.

A runtime cannot create a sandbox without a CNI plugin. If the host has one configured, it wires the pods. Otherwise the
agent does, as with Docker, and installs a no-op plugin. That is a shell script, because it runs twice per pod.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kybern.formats.image_archive import image_archive, image_config
from kybern.host.crio import CrioConfig
from kybern.images.manifests import digest_of
from node.kept_files import write_if_different
from node.runtime import crun, pause
from node.runtime.interface import ContainerRuntimeError
from node.runtime.references import normalize
from node.runtime.rpc.image_store import ImageStore
from node.runtime.stats.cgroups import CGROUPS

log = logging.getLogger(__name__)

PLUGIN = "kybern"
# Runtimes take the first file by name. Plugins that add to another's network, such as Multus, begin theirs with 00.
CONFIGURATION = "01-kybern.conflist"
# Stored (0.2.0): its name for our CNI configuration, which hid those plugins.
OLD_CONFIGURATION = "00-kybern.conflist"
_VERSION = "0.4.0"
_PAUSE_CONFIG = {"Entrypoint": [pause.PAUSE_COMMAND]}
# Where runtimes note what CNI plugins have answered. They have no setting for it.
_CNI_RESULTS = Path("/var/lib/cni/results")
_CONFIGURATIONS = (".conf", ".conflist", ".json")
# Podman and nerdctl keep the networks of their own containers in the same folder.
_OF_OTHER_TOOLS = (b'"cni-podman', b'"nerdctlID"')
# What our plugin says, because a runtime refuses a network without an address.
NO_ADDRESS = "169.254.0.1"
_SCRIPT = f"""\
#!/bin/sh
# Kybern's node agent wires pods itself, when their sandbox is there.
case "$CNI_COMMAND" in
ADD)
  echo '{{"cniVersion":"{_VERSION}","interfaces":[{{"name":"'"$CNI_IFNAME"'","sandbox":"'"$CNI_NETNS"'"}}],\
"ips":[{{"version":"4","interface":0,"address":"{NO_ADDRESS}/32"}}]}}' ;;
VERSION) echo '{{"cniVersion":"{_VERSION}","supportedVersions":["0.3.0","0.3.1","{_VERSION}"]}}' ;;
esac
"""


@dataclass(frozen=True, slots=True)
class CriSettings:
    """The configuration that a runtime reports."""

    sandbox_image: str
    cni_configurations: Path = Path("/etc/cni/net.d")
    cni_plugins: tuple[Path, ...] = (Path("/opt/cni/bin"),)
    systemd_cgroups: bool = False
    # Whether what is mounted below a read-only mount can be read-only too.
    recursive_read_only: bool = False
    # The handlers that can give a pod a user namespace.
    user_namespaces: frozenset[str] = frozenset()
    # Whether it resolves CDI devices itself.
    cdi: bool = False
    # Whether crun may stand in for its default runtime.
    offers_crun: bool = False
    # None for other runtimes.
    crio: CrioConfig | None = None


def cgroup_version() -> int:
    """Which control groups this host has, and so its runtime."""
    return 2 if (CGROUPS / "cgroup.controllers").exists() else 1


def has_oom_groups() -> bool:
    """Whether the kernel can kill all of a container's processes together: cgroup v2, with its memory controller."""
    return cgroup_version() == 2 and "memory" in (CGROUPS / "cgroup.controllers").read_text().split()


def settings_of(config: Mapping[str, Any], runtime: str) -> CriSettings:
    """Read the document `config` of a verbose Status."""
    cni = config.get("cni") or {}
    folders: Sequence[str] = cni.get("binDirs") or [cni.get("binDir") or "/opt/cni/bin"]
    runtimes = (config.get("containerd") or {}).get("runtimes") or {}
    default = runtimes.get((config.get("containerd") or {}).get("defaultRuntimeName") or "runc") or {}
    systemd_cgroup = (default.get("options") or {}).get("SystemdCgroup")
    return CriSettings(
        # containerd 2 does not say.
        sandbox_image=config.get("sandboxImage") or "",
        cni_configurations=Path(cni.get("confDir") or "/etc/cni/net.d"),
        cni_plugins=tuple(Path(folder) for folder in folders),
        systemd_cgroups=bool(systemd_cgroup) if systemd_cgroup is not None else runtime != "containerd",
        cdi=bool(config.get("enableCDI", runtime != "containerd")),
        offers_crun=crun.is_offered_by_containerd(default, runtimes),
    )


def settings_of_crio(config: CrioConfig) -> CriSettings:
    """The same for CRI-O, whose Status says little."""
    return CriSettings(
        sandbox_image=config.image.pause_image,
        cni_configurations=Path(config.network.network_dir),
        cni_plugins=tuple(map(Path, config.network.plugin_dirs or ["/opt/cni/bin"])),
        systemd_cgroups=config.runtime.cgroup_manager == "systemd",
        cdi=True,
        crio=config,
    )


def prepare_network(settings: CriSettings) -> Path | None:
    """Return the host's CNI configuration, if it has one, and write ours unless it would hide one.

    A configuration that comes before ours may delegate to it, so ours stays then.

    Raises:
        ContainerRuntimeError: when ours cannot be written.
    """
    try:
        others = _configured(settings.cni_configurations)
        if any(other.name > CONFIGURATION for other in others):
            (settings.cni_configurations / CONFIGURATION).unlink(missing_ok=True)
        else:
            _install(settings)
        (settings.cni_configurations / OLD_CONFIGURATION).unlink(missing_ok=True)
    except OSError as error:
        text = f"the runtime's network configuration cannot be written: {error}"
        raise ContainerRuntimeError(text, reason="RuntimeUnsuitable") from error
    return min(others, default=None)


def restore_network(settings: CriSettings) -> None:
    """Write our CNI configuration and plugin again if they differ, unless that would hide another. Raises OSError."""
    if not any(other.name > CONFIGURATION for other in _configured(settings.cni_configurations)):
        _install(settings)


def _configured(folder: Path) -> list[Path]:
    """The configurations for pods that are not ours."""
    files = folder.iterdir() if folder.is_dir() else ()
    others = (p for p in files if p.suffix in _CONFIGURATIONS and p.name not in (CONFIGURATION, OLD_CONFIGURATION))
    return [path for path in others if not (path.is_file() and any(m in path.read_bytes() for m in _OF_OTHER_TOOLS))]


def _install(settings: CriSettings) -> None:
    folder = settings.cni_plugins[0]
    _write(folder / PLUGIN, _SCRIPT, 0o755)
    if not any((plugin_dir / "loopback").exists() for plugin_dir in settings.cni_plugins):
        _write(folder / "loopback", _SCRIPT, 0o755)
    document = {"cniVersion": _VERSION, "name": PLUGIN, "plugins": [{"type": PLUGIN}]}
    _write(settings.cni_configurations / CONFIGURATION, json.dumps(document, indent=2) + "\n", 0o644)


def _write(path: Path, text: str, mode: int) -> None:
    # Whole or not at all: the runtime looks at the folder while we write.
    write_if_different(path, text.encode(), mode)


def remove_emptied_results(sandbox_id: str) -> bool:
    """Remove a sandbox's CNI results that a power cut has emptied, and return whether it had any.

    containerd 1.6 cannot stop a sandbox with such a file, so its pod would never end.
    """
    has_removed = False
    with suppress(OSError):
        for path in _CNI_RESULTS.glob(f"*-{sandbox_id}-*"):
            if not path.read_bytes().strip(b"\0"):
                path.unlink()
                has_removed = True
    return has_removed


def pause_archive(reference: str) -> bytes:
    """Our pause image under a name, as runtimes import it."""
    return image_archive([normalize(reference)], pause.image_tar(), _PAUSE_CONFIG)


async def import_pause(store: ImageStore, reference: str) -> str:
    """Give containerd our pause image, under the name by which its configuration asks for one. Returns its id.

    Raises:
        ContainerRuntimeError: when containerd refuses.
    """
    layer = pause.image_tar()
    config = image_config(layer, _PAUSE_CONFIG)
    await store.add(normalize(reference), config, layer)
    log.info("made the sandboxes' image %s", reference)
    return digest_of(config)
