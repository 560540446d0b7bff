"""The configuration of a CRI-O that keeps to its own folders. The lab does not install CRI-O: Debian has no package."""

from __future__ import annotations

from pathlib import Path

# The lab may lack CAP_SYS_RESOURCE, as most containers do, and CRI-O has no `restrict_oom_score_adj`.
_RUNC = """\
#!/bin/sh
for word; do
  [ "$last" != --bundle ] || sed -i -E 's/("oomScoreAdj": *)-[0-9]+/\\10/' "$word/config.json"
  [ "$last" != --process ] || sed -i -E 's/("oomScoreAdj": *)-[0-9]+/\\10/' "$word"
  last=$word
done
PATH=$PATH:/usr/sbin:/usr/local/sbin exec runc "$@"
"""


def configure(folder: Path, root: Path, socket: Path, pause_image: str) -> list[str]:
    """Write the configuration into `folder`, which also takes the state; returns the arguments of `crio`.

    Images and containers go to `root`. CRI-O finds conmon and pinns on the PATH.
    """
    (folder / "conf.d").mkdir(parents=True, exist_ok=True)
    (folder / "runc").write_text(_RUNC)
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
