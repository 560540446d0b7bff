"""Stand-ins for the images `postgres`, `busybox` and `nginx`, made of Debian's programs: hosts reach no registry."""

from __future__ import annotations

import io
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from kybern.formats.image_archive import image_archive

# What the official image does for a database that is set up by its environment.
_ENTRYPOINT = """\
#!/bin/sh
set -e
[ "$1" = postgres ] || exec "$@"
mkdir -p "$PGDATA" && chown -R postgres "$PGDATA" && chmod 700 "$PGDATA"
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >/tmp/password
  /usr/bin/setpriv --reuid=999 --regid=999 --clear-groups initdb --no-sync --pwfile=/tmp/password
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec /usr/bin/setpriv --reuid=999 --regid=999 --clear-groups postgres -c listen_addresses='*'
"""
_USERS = "root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"


def write_archives(folder: Path) -> list[Path]:
    """Write both images, for `docker load`."""
    busybox = shutil.which("busybox") or "busybox"
    archives = {
        "busybox.tar": image_archive(["docker.io/library/busybox:musl"], _layer({"bin/busybox": busybox}), {}),
        "postgres.tar": postgres(),
    }
    for name, data in archives.items():
        (folder / name).write_bytes(data)
    return [folder / name for name in archives]


def postgres() -> bytes:
    """The archive of `postgres:17`."""
    return _from_postgres("postgres:17", {"Cmd": ["postgres"]})


def guest_book(version: int = 1) -> bytes:
    """The archive of `guestbook:VERSION`, as the tutorial's Dockerfile builds it."""
    command = ["sh", "-c", "trap 'exit 0' TERM; busybox httpd -f -p 8080 -h /www & wait"]
    return _from_postgres(f"guestbook:{version}", {"Cmd": command, "User": "65534"}, f"VERSION={version}")


def _from_postgres(name: str, config: dict[str, Any], *variables: str) -> bytes:
    """These images have one and the same layer, so a machine receives it only once."""
    home = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parents[1]
    base = {"Entrypoint": ["/entrypoint"], "Env": [f"PATH={home}/bin:/usr/local/bin:/usr/bin:/bin", *variables]}
    www = Path(__file__).parents[3] / "examples/tutorial/www"
    return image_archive([f"docker.io/library/{name}"], _postgres_layer(home, {"www": str(www)}), base | config)


def nginx(root: Path) -> bytes:
    """The archive of `nginx:1`, made of the program in a system that has Debian's package. It has no configuration."""
    listed = subprocess.check_output(["chroot", root, "ldd", "/usr/sbin/nginx"], text=True)
    paths = ["/usr/sbin/nginx", *re.findall(r"(/\S+) \(0x", listed)]
    # A link there may be absolute.
    targets = subprocess.check_output(["chroot", root, "realpath", *paths], text=True).split()
    files = {path.lstrip("/"): f"{root}{target}" for path, target in zip(paths, targets, strict=True)}
    layer = _layer(files | {"bin/busybox": shutil.which("busybox") or "busybox"}, {"etc/passwd": _USERS}, ("sh",))
    return image_archive(["docker.io/library/nginx:1"], layer, {"Env": ["PATH=/usr/sbin:/bin"]})


def build_of(name: str, size: int) -> bytes:
    """The archive of a web server that answers with its image's name, and has so many bytes that no other has."""
    texts = {"www/index.html": name, "app": os.urandom(size // 2).hex()}
    layer = _layer({"bin/busybox": shutil.which("busybox") or "busybox"}, texts, ("httpd",))
    return image_archive([f"docker.io/library/{name}"], layer, {"Cmd": ["httpd", "-f", "-p", "8080", "-h", "/www"]})


def _postgres_layer(home: Path, more: dict[str, str]) -> bytes:
    busybox = shutil.which("busybox") or "busybox"
    programs = [*(home / "bin" / name for name in ("postgres", "initdb", "psql", "pg_ctl")), Path("/usr/bin/setpriv")]
    programs += [home / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    listed = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=True).stdout
    paths = [
        *programs,
        *re.findall(r"(/\S+) \(0x", listed),
        f"/usr/share/postgresql/{home.name}",
        "/usr/share/zoneinfo/UTC",
    ]
    files = {str(path).lstrip("/"): str(path) for path in paths} | {"bin/busybox": busybox} | more
    texts = {"entrypoint": _ENTRYPOINT, "etc/passwd": _USERS}
    return _layer(files, texts, ("sh", "head", "mkdir", "chown", "chmod", "sleep"))


def _layer(files: dict[str, str], texts: dict[str, str] | None = None, applets: tuple[str, ...] = ()) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", dereference=True) as layer:

        def add(name: str, kind: bytes, mode: int, data: bytes = b"", link: str = "") -> None:
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.size, entry.linkname = kind, mode, len(data), link
            layer.addfile(entry, io.BytesIO(data))

        names = [*files, *(texts or ()), "var/run/postgresql"]
        for parent in sorted({str(parent) for name in names for parent in Path(name).parents[:-1]}):
            add(parent, tarfile.DIRTYPE, 0o755)
        for name in ("tmp", "var/run/postgresql"):
            add(name, tarfile.DIRTYPE, 0o1777)
        for name, source in files.items():
            layer.add(source, name, filter=lambda entry: None if "/man/" in entry.name else entry)
        for name, text in (texts or {}).items():
            add(name, tarfile.REGTYPE, 0o755, text.encode())
        for applet in applets:
            add(f"bin/{applet}", tarfile.SYMTYPE, 0o777, link="busybox")
    return out.getvalue()
