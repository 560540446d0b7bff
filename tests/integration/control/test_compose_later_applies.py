"""Later applies of a project: from a checkout without its secrets, after a push, and with a larger volume."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, RESOURCES
from cli.compose.convert.service import networks
from cli.compose.images import cluster_images
from cli.compose.notes import BlockedError
from cli.compose.verbs.up import ApplyOptions
from kybern.api import resources
from kybern.errors import UserError
from kybern.explain.model import State
from tests.integration.control.compose_shop import Shop, open_shop
from tests.waiting import eventually_async

FIRST, SECOND = (f"sha256:{digit * 64}" for digit in "12")
OFELIA_JOB = "ofelia.enabled=true, ofelia.job-exec.a.schedule=@daily, ofelia.job-exec.a.command=dump -p$DB_PASSWORD"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


async def test_a_checkout_without_the_file_of_a_secret_or_config_changes_nothing(shop: Shop) -> None:
    project = ("secrets: [s], configs: [c, b]", "secrets: {s: {file: s}}\nconfigs: {c: {file: c}, b: {file: b}}")
    files = {"s": b"secret", "c": b"text", "b": b"\xff"}
    for name, content in files.items():
        (shop.folder / name).write_bytes(content)
    await shop.apply(*project)
    for name in files:
        (shop.folder / name).unlink()
    await shop.apply(*project, ApplyOptions(dry_run=True))
    assert "Nothing would change." in shop.said
    assert shop.said.count("keeps the contents") == 3


async def test_a_checkout_without_its_variables_does_not_take_them_from_a_service(shop: Shop) -> None:
    service = "env_file: db.env, environment: [PASSWORD=$WORD, TOKEN, DEBUG=$DEBUG]"
    variables, own = shop.folder / ".env", shop.folder / "db.env"
    variables.write_text("WORD=a\nTOKEN=b\nDEBUG=1")
    own.write_text("MODE=live")
    await shop.apply(service)
    variables.unlink()
    with pytest.raises(UserError, match="would lose PASSWORD and TOKEN"):
        await shop.apply(service)
    variables.write_text("WORD=\nTOKEN=\nDEBUG=")
    own.unlink()
    with pytest.raises(UserError, match=r"db\.env does not exist"):
        await shop.apply(service)
    own.touch()
    await shop.apply(service)
    assert "deployment/db changed" in shop.said


@pytest.mark.parametrize("value", ["${WORD}", "pg://app:${WORD}@db/shop"])
@pytest.mark.parametrize("place", ["compose.yaml", ".env", "db.env"])
async def test_an_unset_variable_takes_no_part_of_a_credential(shop: Shop, place: str, value: str) -> None:
    service = {"compose.yaml": f"environment: {{DB_URL: '{value}'}}", ".env": "environment: [DB_URL]"}
    (shop.folder / "db.env").write_text(f"DB_URL={value}")
    (variables := shop.folder / ".env").write_text(f"WORD=secret\n{f'DB_URL={value}' if place == '.env' else ''}")
    await shop.apply(service.get(place, "env_file: db.env"))
    variables.write_text(variables.read_text().partition("\n")[2])
    with pytest.raises(UserError, match="would lose DB_URL"):
        await shop.apply(service.get(place, "env_file: db.env"))


@pytest.mark.parametrize(
    ("service", "lost"),
    [
        ("environment: ['FLAGS=--pw=${DB_PASSWORD}']", "FLAGS"),
        ("env_file: db.env", "FLAGS"),
        ("environment: {FLAGS: $CHAINED}", "FLAGS"),
        ("environment: {PASSWORD: '${DB_PASSWORD:-secret}'}", "PASSWORD"),
        ("environment: {DB: 'pg://pg:${DB_PASSWORD:-pg}@db'}", "DB"),
        ("command: 'serve --requirepass ${DB_PASSWORD}'", "a part of its command"),
        ("entrypoint: [serve, '${DB_PASSWORD:+--requirepass=$DB_PASSWORD}']", "a part of its entrypoint"),
        ("configs: [c]", "a part of c"),
        ("healthcheck: {test: 'ping -a ${DB_PASSWORD}'}", "a part of its healthcheck"),
        ("pre_stop: [{command: [save, '${DB_PASSWORD}']}]", "a part of its pre_stop"),
        ("x-kybern: {schedule: {dump: {at: '@daily', command: 'dump -p${DB_PASSWORD}'}}}", "a part of its x-kybern"),
        ("x-kybern: {backup: {pre: [dump, '-p${DB_PASSWORD}']}}", "a part of its x-kybern"),
        ("pre_stop: [{command: save, environment: [DB_PASSWORD]}]", "a part of its pre_stop"),
        ("post_start: [{command: load, environment: ['P=$DB_PASSWORD']}]", "a part of its post_start"),
        (f"labels: [{OFELIA_JOB}]", "a part of its labels"),
        (f"deploy: {{labels: [{OFELIA_JOB}]}}", "a part of its labels"),
    ],
)
async def test_an_unset_credential_changes_nothing_that_uses_it(shop: Shop, service: str, lost: str) -> None:
    # Without a volume, nothing of a project outlasts `down`.
    service, chained = f"volumes: ['v:/v'], {service}", "CHAINED=--pw=${DB_PASSWORD}"
    rest = "volumes: {v: {}}\nconfigs: {c: {content: 'password ${DB_PASSWORD}'}}"
    (shop.folder / "db.env").write_text("FLAGS=--pw=${DB_PASSWORD}")
    (variables := shop.folder / ".env").write_text(f"DB_PASSWORD=topsecret\n{chained}")
    await shop.apply(service, rest)
    variables.write_text(chained)
    with pytest.raises(UserError, match=f"would lose {lost}"):
        await shop.apply(service, rest)
    await shop.delete(volumes=False)
    with pytest.raises(UserError, match=f"would lose {lost}"):
        await shop.apply(service, rest)
    variables.write_text(f"DB_PASSWORD=\n{chained}")
    await shop.apply(service, rest)


async def test_a_credential_that_was_never_set_stops_no_deploy(shop: Shop) -> None:
    service = "environment: {MAIL: 'smtp://a:${MAIL_PASSWORD}@mail', DB_URL: 'pg://a:${PASSWORD:-dev}@db/%s', N: '%s'}"
    commands = "command: 'serve -a $TOKEN', healthcheck: {test: 'ping -a $TOKEN'}, pre_stop: [{command: 'save $TOKEN'}]"
    commands += f", labels: [{OFELIA_JOB}], x-kybern: {{backup: {{pre: [dump, '-p$TOKEN']}}}}"
    service, volumes = f"volumes: ['v:/v'], {commands}, {service}", "volumes: {v: {}}"
    await shop.apply(service % ("shop", 10), volumes)
    await shop.apply(service % ("other", 1), volumes)
    await shop.delete(volumes=False)
    await shop.apply(service % ("other", 1), volumes)
    assert "statefulset/db created" in shop.said


@pytest.mark.parametrize("file", [".env", "db.env"])
async def test_a_password_that_ends_at_a_dollar_sign_gets_a_note_without_its_rest(shop: Shop, file: str) -> None:
    (shop.folder / "db.env").touch()
    (shop.folder / file).write_text("WORD=abc$hidden")
    await shop.apply("env_file: db.env, environment: [PASSWORD=$WORD]" if file == ".env" else "env_file: db.env")
    assert f"WORD in {file} uses a variable that is not set" in " ".join(shop.said.split())
    assert "hidden" not in shop.said


async def test_an_image_that_is_pushed_again_is_rolled_out(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    digest, kept = "", list[str]()

    async def pushed_images(_: object) -> list[SimpleNamespace] | None:
        names = {"a:latest": digest, **dict.fromkeys(kept, FIRST)}
        return (
            [SimpleNamespace(platforms=["linux/amd64"], name=n, digest=d) for n, d in names.items()] if digest else None
        )

    monkeypatch.setattr(cluster_images, "pushed_images", pushed_images)
    # In the third deploy, the user may not list images.
    for pushed, outcome in ((FIRST, "created"), (FIRST, "unchanged"), ("", "unchanged"), (SECOND, "changed")):
        digest = pushed
        await shop.apply("")
        assert f"deployment/db {outcome}" in shop.said
    assert shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["image"] == "a"
    with pytest.raises(BlockedError):
        await shop.roll_back()
    kept.append(f"a@{FIRST}")
    await shop.roll_back()
    assert shop.read(resources.DEPLOYMENTS, "db")["spec"]["template"]["spec"]["containers"][0]["image"] == f"a@{FIRST}"


async def test_a_volume_that_cannot_grow_is_explained_in_terms_of_the_file(shop: Shop) -> None:
    service, volumes = "volumes: ['v:/v'], scale: 0", "volumes: {v: {x-kybern: {size: 2g}}}"
    await shop.apply(service, volumes)
    volume = {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}}
    reserved = {**volume, "storageClassName": "local", "claimRef": {"namespace": "shop", "name": "v"}}
    await shop.world.client.create(RESOURCES["PersistentVolume"], {"metadata": {"name": "v"}, "spec": reserved})
    await eventually_async(lambda: shop.read(RESOURCES[CLAIM], "v")["status"]["phase"] == "Bound", "the claim is bound")
    with pytest.raises(UserError, match=r"Leave `size` .* at 2Gi.*kubectl patch storageclass local"):
        await shop.apply(service, volumes.replace("2g", "3g"))


async def test_status_shows_every_way_in_and_the_services_that_an_apply_did_not_reach(shop: Shop) -> None:
    ports = "ports: ['127.0.0.1:81:80', {target: 80, published: 82, mode: host}], x-kybern: {https: a.example.org}"
    waiting = "  web: {image: a, depends_on: {db: {condition: service_completed_successfully}}}"
    with pytest.raises(UserError, match="stops before web"):
        await shop.apply(ports, waiting, ApplyOptions(timeout=0))
    db, web = await shop.status()
    assert db.ports == ["127.0.0.1:81:80", "82:80"]
    assert db.hosts == ["a.example.org"]
    assert web.service == "web"
    assert web.state == State.WAITING
    two_hosts = msgspec.structs.replace(db, hosts=["a.example.org", "b.example.org"])
    assert two_hosts.ways_in == "a.example.org, b.example.org, 127.0.0.1:81:80 and 82:80"


async def test_pods_from_before_a_network_policy_join_it_together(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def has_joined() -> bool:
        labels = shop.read(resources.DEPLOYMENTS, "web")["spec"]["template"]["metadata"]["labels"]
        return f"{naming.NETWORK}default" in labels

    port, web = "expose: [5432]", "  web: {image: a}\nnetworks: {default: {internal: true}}"
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(networks, "policies", lambda *_: ())
        await shop.apply(port, web)
    await shop.apply(port, web)
    assert not has_joined()

    await shop.apply(f"{port}, command: [newer]", web)
    assert has_joined()
