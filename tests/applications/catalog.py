"""The applications. Each has its Compose project in `projects`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import yaml

from tests.applications import images
from tests.applications.clients import Client, Shop, WordPress
from tests.applications.sites import CommandError, Site
from tests.waiting import eventually


@dataclass(frozen=True)
class Application:
    """An application, and how its user treats it."""

    name: str
    # One service for each of its images.
    services: Mapping[str, images.Image]
    client: Client = field(default_factory=Shop)
    # A shell script that makes the files which git cannot hold.
    prepare: str = ""
    fail_over: Callable[[Site], None] | None = None
    # Does in the project's folder what the output of a move advises, and returns the advised options of `up`.
    follow_advice: Callable[[str, Path], list[str]] | None = None


def _override(folder: Path, services: Mapping[str, object]) -> None:
    (folder / "compose.override.yaml").write_text(yaml.safe_dump({"services": services}))


def _follow_redis_advice(output: str, folder: Path) -> list[str]:
    if "endpoint_mode: dnsrr" in output:
        _override(folder, {name: {"deploy": {"endpoint_mode": "dnsrr"}} for name in ("redis-1", "redis-2")})
    option = "--mount ./sentinel.conf=data"
    return option.split() if option in output else []


def _follow_rabbitmq_advice(output: str, folder: Path) -> list[str]:
    if advice := re.search(r"""hostname: ["']?([\w-]+)""", output):
        _override(folder, {"rabbitmq": {"hostname": advice[1]}})
    return []


def _swap_redis_roles(site: Site) -> None:
    def ask(service: str, command: str) -> list[str]:
        return site.compose("exec", "-T", service, "redis-cli", *command.split()).split()

    def wait(condition: Callable[[], bool], what: str) -> None:
        eventually(condition, what, timeout=90, interval=5, retry_on=(CommandError,))

    old, new = ("redis-1", "redis-2") if "master" in ask("redis-1", "role") else ("redis-2", "redis-1")
    wait(lambda: ask("sentinel-1", "-p 26379 sentinel failover shop") == ["OK"], "Sentinel begins a failover")
    wait(lambda: "connected" in ask(old, "role") and "master" in ask(new, "role"), f"{old} is a replica of {new}")


_KEYS = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=db \
    -keyout server.key -out server.crt
echo secret >password.txt
chmod 600 server.key password.txt
chown 999:999 server.key"""

APPLICATIONS = {
    application.name: application
    for application in (
        Application(
            "wordpress", {"db": images.MARIADB, "web": images.WORDPRESS}, WordPress(), "install -d -o 33 -g 33 uploads"
        ),
        Application("postgres", {"db": images.POSTGRES, "web": images.SHOP}, prepare=_KEYS),
        Application(
            "redis",
            {"redis-1": images.REDIS, "web": images.SHOP},
            fail_over=_swap_redis_roles,
            follow_advice=_follow_redis_advice,
        ),
        Application(
            "rabbitmq", {"rabbitmq": images.RABBITMQ, "web": images.SHOP}, follow_advice=_follow_rabbitmq_advice
        ),
        Application("patroni", {"patroni1": images.PATRONI, "web": images.SHOP}),
    )
}
