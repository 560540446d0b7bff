"""Stand-ins for the suite's images, made of what `build.sh` has unpacked, written as the storage of a registry."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import re
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

from kybern.command import run

# A link on each node to the mount namespace of that host.
HOST_MOUNTS = "/run/e2e-mnt"
_LIBRARIES = "lib/x86_64-linux-gnu"
_LOADER = "ld-linux-x86-64.so.2"
_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The suite runs commands on a node in the mount namespace of process 1. In a lab that is the machine's.
_NSENTER = f"""#!/bin/sh
[ "$1" = --mount=/rootfs/proc/1/ns/mnt ] && [ "$2" = -- ] || {{ echo "nsenter $1: not in a lab" >&2; exit 1; }}
shift 2
exec busybox nsenter -m/rootfs{HOST_MOUNTS} -- "$@"
"""
# That of Debian's BusyBox crashes on -T.
_WGET = """#!/bin/sh
for word; do
  shift
  if [ "$last" = -T ]; then limit="timeout $word"; elif [ "$word" != -T ]; then set -- "$@" "$word"; fi
  last=$word
done
exec $limit busybox wget "$@"
"""
_TOOLS = {
    "bash": "bin/bash", "nc": "bin/nc.openbsd", "ss": "bin/ss", "ip": "bin/ip",
    **{name: f"usr/bin/{name}" for name in ("curl", "dig", "nslookup", "host", "getent", "iperf", "ipcmk", "ipcs")},
}  # fmt: skip


@dataclass(frozen=True)
class Entry:
    """A member of a layer: a file with its content, a link, or with neither a directory."""

    content: Path | str | None = None
    link: str = ""
    mode: int = 0o755


@dataclass(frozen=True)
class Layer:
    """A layer's descriptor in a manifest, and the digest of its archive."""

    descriptor: dict[str, Any]
    diff_id: str


class Registry:
    """The files that docker-registry serves from `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root / "docker/registry/v2"

    def layer(self, files: Mapping[str, Entry]) -> Layer:
        """Store a layer."""
        folders = {str(parent): Entry() for name in files for parent in PurePosixPath(name).parents if parent.name}
        out = io.BytesIO()
        with tarfile.open(fileobj=out, mode="w") as archive:
            for name, entry in sorted({**folders, **files}.items()):
                member = tarfile.TarInfo(name)
                data = entry.content.read_bytes() if isinstance(entry.content, Path) else (entry.content or "").encode()
                member.mode, member.size, member.linkname = entry.mode, len(data), entry.link
                if entry.content is None:
                    member.type = tarfile.SYMTYPE if entry.link else tarfile.DIRTYPE
                archive.addfile(member, io.BytesIO(data))
        packed = self._blob(gzip.compress(out.getvalue(), 1, mtime=0), "image.rootfs.diff.tar.gzip")
        return Layer(packed, f"sha256:{hashlib.sha256(out.getvalue()).hexdigest()}")

    def image(self, reference: str, *layers: Layer, **settings: object) -> None:
        """Store an image as `e2e/NAME:TAG`."""
        name, tag = reference.split(":")
        config = {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Env": [_PATH], "Labels": {"tag": tag}, **settings},
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
        }
        blobs = [self._blob(json.dumps(config).encode(), "container.image.v1+json"), *(x.descriptor for x in layers)]
        kind = "distribution.manifest.v2+json"
        manifest = {"schemaVersion": 2, "mediaType": _media_type(kind), "config": blobs[0], "layers": blobs[1:]}
        digest = self._blob(json.dumps(manifest).encode(), kind)["digest"]
        links = {f"_layers/{blob['digest']}": blob["digest"] for blob in blobs}
        links |= {f"_manifests/revisions/{digest}": digest, f"_manifests/tags/{tag}/current": digest}
        for path, target in links.items():
            self._write(f"repositories/e2e/{name}/{path.replace(':', '/')}/link", target.encode())

    def _blob(self, data: bytes, kind: str) -> dict[str, Any]:
        digest = hashlib.sha256(data).hexdigest()
        self._write(f"blobs/sha256/{digest[:2]}/{digest}/data", data)
        return {"digest": f"sha256:{digest}", "size": len(data), "mediaType": _media_type(kind)}

    def _write(self, name: str, data: bytes) -> None:
        """Another run may be pulling: a file is replaced whole."""
        path = self._root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_suffix(".new").write_bytes(data)
        path.with_suffix(".new").replace(path)


def _media_type(kind: str) -> str:
    return f"application/vnd.docker.{kind}"


def _run_in(root: Path, *command: str | Path) -> str:
    environment = {"LD_LIBRARY_PATH": f"{root / _LIBRARIES}:{root / 'usr' / _LIBRARIES}"}
    return run([str(word) for word in (root / _LIBRARIES / _LOADER, *command)], env=environment, check=False).stdout


def _programs(root: Path, places: Mapping[str, str]) -> dict[str, Entry]:
    """Programs in /bin, with their libraries."""
    files = {}
    for name, place in places.items():
        files[f"bin/{name}"] = Entry(root / place)
        for library, path in re.findall(r"\t([^/\s]+) => (/\S+)", _run_in(root, "--list", root / place)):
            files[f"{_LIBRARIES}/{library}"] = Entry(Path(path))
    return files


def _base(root: Path) -> dict[str, Entry]:
    return {
        **{f"bin/{applet}": Entry(link="busybox") for applet in _run_in(root, root / "bin/busybox", "--list").split()},
        **{f"usr/bin/{name}": Entry(link="/bin/busybox") for name in ("env", "id", "tail", "test", "touch")},
        **_programs(root, {"busybox": "bin/busybox"}),
        "bin/nsenter": Entry(_NSENTER),
        "bin/wget": Entry(_WGET),
        "bin/printenv": Entry('#!/bin/sh\n[ $# = 0 ] && exec env\nenv | sed -n "s/^$1=//p" | grep ""\n'),
        f"lib64/{_LOADER}": Entry(root / _LIBRARIES / _LOADER),
        "tmp": Entry(mode=0o1777),
        "root": Entry(mode=0o700),
        "home": Entry(),
        "var/log": Entry(),
        "etc/passwd": Entry("root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n"),
        "etc/group": Entry("root:x:0:\nnogroup:x:65534:\n"),
        "etc/nsswitch.conf": Entry("hosts: files dns\n"),
    }


def _web_server(folder: str, page: str) -> dict[str, Entry]:
    script = f"#!/bin/sh\ntrap 'exit 0' TERM INT\nbusybox httpd -f -v -p 80 -h /{folder} &\nwait\n"
    return {"bin/serve": Entry(script), f"{folder}/index.html": Entry(page)}


def build(home: Path) -> None:
    """Write the images into `home/registry`, unless this very file has written them."""
    stamp, recipe = home / "registry/recipe", hashlib.sha256(Path(__file__).read_bytes()).hexdigest()
    if not stamp.exists() or stamp.read_text() != recipe:
        _write_images(Registry(home / "registry"), home)
        stamp.write_text(recipe)


def _write_images(registry: Registry, home: Path) -> None:
    root, built, sources = home / "debian", home / "bin", home / "gopath/src/k8s.io/kubernetes/test/images"
    layer, image = registry.layer, registry.image
    base = layer(_base(root))
    tools = layer({**_programs(root, _TOOLS), "usr/local/bin/iperf": Entry(link="/bin/iperf")})
    certificate = {name: Entry(sources / "agnhost/porter" / name) for name in ("localhost.crt", "localhost.key")}
    agnhost = layer(
        {"agnhost": Entry(built / "agnhost"), "agnhost-2": Entry(link="agnhost"), "uploads": Entry(), **certificate}
    )
    image("busybox:1.29", base, Cmd=["sh"])
    image("nonroot:1.0", base, Cmd=["sh"], User="1234")
    image("pause:3.2", layer({"pause": Entry(built / "pause")}), Entrypoint=["/pause"])
    image("agnhost:2.21", base, tools, agnhost, Entrypoint=["/agnhost"], Cmd=["pause"])
    for name in ("jessie-dnsutils", "ipc-utils"):
        image(f"{name}:1.0", base, tools, Cmd=["bash"])
    # BusyBox's dd lacks oflag=nocache.
    more = layer(_programs(root, {"conntrack": "usr/sbin/conntrack", "dd": "bin/dd"}))
    image("debian-iptables:buster-v1.3.0", base, tools, more, Cmd=["bash"])
    for name in ("nautilus", "kitten"):
        pages = layer({file.name: Entry(file) for file in (sources / name / "html").iterdir()})
        image(f"{name}:1.0", base, tools, agnhost, pages, Entrypoint=["/agnhost"], Cmd=["test-webserver"])
    httpd = layer(_web_server("usr/local/apache2/htdocs", "<html><body><h1>It works!</h1></body></html>\n"))
    for tag in ("2.4.38-alpine", "2.4.39-alpine"):
        image(f"httpd:{tag}", base, httpd, Cmd=["serve"])
    nginx = layer(_web_server("usr/share/nginx/html", "Welcome to nginx!\n"))
    for tag in ("1.14-alpine", "1.15-alpine"):
        image(f"nginx:{tag}", base, nginx, Cmd=["serve"])
    image("nonewprivs:1.0", base, layer({"usr/local/bin/nnp": Entry(built / "nnp", mode=0o6755)}), Cmd=["nnp"])
    boom = layer({"regression-issue-74839": Entry(built / "regression-issue-74839")})
    # The source is newer than this tag, and wants a variable that the test does not set.
    start = ["sh", "-c", "POD_IP=$(hostname -i) exec /regression-issue-74839"]
    image("regression-issue-74839-amd64:1.0", base, boom, Entrypoint=start)
    server = layer({"sample-apiserver": Entry(built / "sample-apiserver")})
    image("sample-apiserver:1.17", base, server, Entrypoint=["/sample-apiserver"])
    etcd = layer({**_programs(root, {"etcd": "usr/bin/etcd"}), "usr/local/bin/etcd": Entry(link="/bin/etcd")})
    image("etcd:3.4.13-0", base, etcd, Cmd=["etcd"])
