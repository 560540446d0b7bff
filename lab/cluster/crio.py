"""The configuration of a CRI-O that keeps to its own folders. The lab does not install CRI-O: Debian has no package."""

from __future__ import annotations

from pathlib import Path

from lab.host.commands import run

# The lab may lack CAP_SYS_RESOURCE, as most containers do. Unlike containerd, CRI-O has no `restrict_oom_score_adj`,
# and asks for every capability of the kernel for a privileged container.
_RUNC = r"""#!/bin/sh
restrict() {
  sed -i -zE -e 's/("oomScoreAdj": *)-[0-9]+/\10/' -e 's/"CAP_(MISSING)",//g' -e 's/,?\s*"CAP_(MISSING)"//g' "$1"
}
for word; do
  [ "$last" != --bundle ] || restrict "$word/config.json"
  [ "$last" != --process ] || restrict "$word"
  last=$word
done
PATH=$PATH:/usr/sbin:/usr/local/sbin exec runc "$@"
"""


def _missing_capabilities() -> list[str]:
    """Those that no child of this process can have, without `CAP_`."""
    bounds = int(Path("/proc/self/status").read_text().partition("CapBnd:")[2].split()[0], 16)
    names = run("setpriv", "--list-caps").upper().split()
    return [name for number, name in enumerate(names) if not bounds >> number & 1]


def configure(folder: Path, root: Path, socket: Path, pause_image: str) -> list[str]:
    """Write the configuration into `folder`, which also takes the state; returns the arguments of `crio`.

    Images and containers go to `root`. CRI-O finds conmon and pinns on the PATH.
    """
    (folder / "conf.d").mkdir(parents=True, exist_ok=True)
    (folder / "runc").write_text(_RUNC.replace("MISSING", "|".join(_missing_capabilities())))
    (folder / "runc").chmod(0o755)
    (folder / "policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    (folder / "crio.conf").write_text(f"""\
[crio]
root = "{root}"
runroot = "{folder / "storage"}"
storage_driver = "overlay"
log_dir = "{folder / "logs"}"
version_file = "{folder / "version"}"
clean_shutdown_file = "{root / "clean.shutdown"}"

[crio.api]
listen = "{socket}"

[crio.runtime]
cgroup_manager = "cgroupfs"
default_runtime = "runc"
container_exits_dir = "{folder / "exits"}"
container_attach_socket_dir = "{folder}"
namespaces_dir = "{folder}"
hooks_dir = []
irqbalance_config_restore_file = "disable"
disable_hostport_mapping = true

[crio.runtime.runtimes.runc]
runtime_path = "{folder / "runc"}"
runtime_root = "{folder / "containers"}"
monitor_cgroup = "pod"

[crio.image]
pause_image = "{pause_image}"
signature_policy = "{folder / "policy.json"}"
signature_policy_dir = "{folder / "policies"}"
namespaced_auth_dir = "{folder / "auth"}"

[crio.network]
network_dir = "{folder / "cni.d"}"
plugin_dirs = ["{folder / "cni"}"]

[crio.nri]
enable_nri = false
""")
    return ["--config", str(folder / "crio.conf"), "--config-dir", str(folder / "conf.d")]
