"""The images: layers of packages, our programs on top, and the settings of the official images."""

from __future__ import annotations

import io
import tarfile
from dataclasses import dataclass
from pathlib import Path

from tests import image_archives
from tests.applications import layers

# The tags before and after an update. They differ only in the variable IMAGE_TAG.
OLD, NEW = "1", "2"
_PATH = "/usr/local/bin:/usr/lib/postgresql/15/bin:/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin"
_PGDATA = "/var/lib/postgresql/data"


@dataclass(frozen=True)
class Image:
    """An image. The fields after `layer` are the instructions of a Dockerfile."""

    name: str
    layer: layers.Layer
    entrypoint: str
    command: str
    port: int
    volume: str = ""
    variables: tuple[str, ...] = ()
    user: str = ""
    folder: str = ""
    stop_signal: str = ""

    def reference(self, tag: str) -> str:
        """Its full name, for which nobody asks an outside registry."""
        return f"localhost/{self.name}:{tag}"

    def archive(self, tag: str) -> bytes:
        """What `docker save` would write."""
        return image_archives.saved(
            self.reference(tag),
            *(path.read_bytes() for path in self.layer.archives()),
            _programs(),
            Entrypoint=[self.entrypoint],
            Cmd=self.command.split(),
            Env=[f"PATH={_PATH}", "LANG=C.UTF-8", f"IMAGE_TAG={tag}", *self.variables],
            ExposedPorts={f"{self.port}/tcp": {}},
            Volumes={self.volume: {}} if self.volume else None,
            User=self.user,
            WorkingDir=self.folder,
            StopSignal=self.stop_signal,
        )


def _programs() -> bytes:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for path in sorted(Path(__file__).with_name("programs").iterdir()):
            entry = tarfile.TarInfo(f"usr/local/bin/{path.name}")
            entry.size, entry.mode = path.stat().st_size, 0o755
            archive.addfile(entry, io.BytesIO(path.read_bytes()))
    return layer.getvalue()


SHOP = Image("shop", layers.PYTHON, "shop", "", 8000, user="nobody", stop_signal="SIGINT")
MARIADB = Image("mariadb", layers.MARIADB, "mariadb.sh", "mariadbd", 3306, "/var/lib/mysql")
PATRONI = Image("patroni", layers.PATRONI, "patroni.sh", "patroni /etc/patroni.yml", 5432, user="postgres")
POSTGRES = Image(
    "postgres", layers.POSTGRES, "postgres.sh", "postgres", 5432, _PGDATA, (f"PGDATA={_PGDATA}",), stop_signal="SIGINT"
)
RABBITMQ = Image(
    "rabbitmq", layers.RABBITMQ, "rabbitmq.sh", "rabbitmq-server", 5672, "/var/lib/rabbitmq", ("RABBITMQ_LOGS=-",)
)
REDIS = Image("redis", layers.REDIS, "redis.sh", "redis-server", 6379, "/data", folder="/data")
WORDPRESS = Image(
    "wordpress",
    layers.WORDPRESS,
    "wordpress.sh",
    "apache2 -DFOREGROUND",
    80,
    "/var/www/html",
    folder="/var/www/html",
    stop_signal="SIGWINCH",
)
