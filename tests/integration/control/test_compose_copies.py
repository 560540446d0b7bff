"""A project's record says that it is a copy. A tenant can forge that, and the original can damage its own record."""

from dataclasses import replace

import pytest
from msgspec import structs

from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.state import read_state, record_object
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.mounted import Parent
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import user_errors
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.resources import CONFIG_MAPS, INGRESSES, SECRETS
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

ORIGINAL = Parent("shop", "shop", is_copy=True)
WITH_HOST = ConvertOptions(https=HttpsChoices((Site("web", "copy.test"),)))


@pytest.fixture
async def other(tmp_path, monkeypatch):
    """A second project, beside a shop whose site has a password that was added by hand."""
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("expose: [80], x-kybern: {https: a.test}", name="web")
        await shop.client.api.create(SECRETS, {"metadata": {"name": "users"}}, "shop")
        patch = {"metadata": {"annotations": {f"{NGINX}auth-type": "basic", f"{NGINX}auth-secret": "users"}}}
        await shop.client.api.patch(INGRESSES, "a.test", patch, "shop", manager="kubectl")
        yield replace(shop, client=ProjectClient(shop.client.api, "other", "other"), said="")


async def up(other, settings=None, **options):
    file = other.folder / "other.yaml"
    file.write_text("services: {web: {image: a, expose: [80]}}")
    with user_errors():
        applier = Applier(other.client, ApplyOptions(**options), other)
        await applier.apply(load(LoadOptions([file], name="other")), settings or ConvertOptions())


async def test_a_copy_has_the_users_for_a_host_that_it_gets_later(other):
    await up(other, parent=ORIGINAL)
    await up(other, WITH_HOST)
    ingress = await other.client.find(("Ingress", "copy.test"))
    assert ingress["metadata"]["annotations"][f"{NGINX}auth-secret"] == "users"
    assert await other.client.find(("Secret", "users"))


async def test_a_forged_record_gets_no_secret_of_the_project_that_it_names(other):
    await up(other)
    record = structs.replace((await read_state(other.client)).record, parent=ORIGINAL)
    await other.client.apply(record_object("other", record), force=True)
    with pytest.raises(UserError, match="needs the Secret users"):
        await up(other, WITH_HOST)
    assert await other.client.find(("Secret", "users")) is None


async def test_a_damaged_record_of_the_original_does_not_stop_its_copy(other):
    await up(other, parent=ORIGINAL)
    await other.client.api.patch(CONFIG_MAPS, "compose.shop.mounts", {"data": {"record.json": "damaged"}}, "shop")
    other.said = ""
    await up(other)
    assert "deployment/web unchanged" in other.said
