"""Projects that share networks and volumes, and scheduled tasks, on a real API server."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec import structs

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES, ProjectClient
from cli.compose.cluster.state import read_state
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.convert.storage.colocation import claims_of
from cli.compose.draft.options import Consent
from cli.compose.load.project import LoadOptions, load
from cli.compose.observe import other_projects
from cli.compose.verbs.up import Applier, ApplyOptions
from cli.util.compose_project import user_errors
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

BOOKS = "ports: ['127.0.0.1:81:80'], volumes: [b:/b]}\nvolumes: {b: {external: true, name: shop_books}}"
NETWORK = "networks: {n: {external: true, name: back_end}}"


async def apply_blog(shop: Shop, rest: str, options: ApplyOptions, namespace: str = "") -> ConvertedProject:
    file = shop.folder / "blog.yaml"
    file.write_text(f"services:\n  app: {{image: b, {rest}")
    applier = Applier(ProjectClient(shop.client.api, "blog", namespace or "blog"), options, shop)
    with user_errors():
        return await applier.apply(load(LoadOptions([file], name="blog")), ConvertOptions(), namespace)


def test_a_volume_is_shared_within_a_namespace_and_split_only_on_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with open_shop(tmp_path, monkeypatch) as shop:
            with pytest.raises(UserError, match="is external and does not exist"):
                await apply_blog(shop, BOOKS, ApplyOptions())
            await shop.apply("ports: ['127.0.0.1:82:80'], volumes: [books:/b]", "volumes: {books: }")
            with pytest.raises(UserError, match=r"-n shop runs this project there.*--copy-again shop-books"):
                await apply_blog(shop, BOOKS, ApplyOptions())
            named = BOOKS.replace("external: true, ", "")
            with pytest.raises(UserError, match="-n shop runs this project there"):
                await apply_blog(shop, named, ApplyOptions())
            await apply_blog(shop, named, ApplyOptions(dry_run=True, consent=Consent(copy_again=["shop-books"])))
            assert "has a separate copy" in shop.said
            for _ in range(2):
                blog = await apply_blog(shop, BOOKS, ApplyOptions(), "shop")
                assert claims_of(blog.workloads[0].document) == {"books"}
            await shop.delete()
            assert shop.has(RESOURCES["PersistentVolumeClaim"], "books")

    asyncio.run(main())


@pytest.mark.parametrize("renamed_to", ["", "blog"])
async def test_a_project_that_was_renamed_is_not_offered_as_an_old_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renamed_to: str
) -> None:
    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply("volumes: [rows:/rows]", "volumes: {rows: }")
        record = structs.replace((await read_state(shop.client)).record, renamed_to=renamed_to)
        monkeypatch.setattr(other_projects, "records_of", lambda _: [("shop", "shop", record)])
        applier = Applier(ProjectClient(shop.client.api, "blog", "blog"), ApplyOptions(dry_run=True), shop)
        await applier.apply(load(LoadOptions([shop.folder / "compose.yaml"], name="blog")), ConvertOptions(), "")
        assert ("--rename-from shop" in " ".join(shop.said.split())) == (not renamed_to)


def test_a_namespace_with_users_of_its_own_joins_no_network_in_passing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with open_shop(tmp_path, monkeypatch) as shop:
            label, api = f"{naming.SHARED_NETWORK}back_end", shop.client.api
            await shop.apply("networks: [n]", NETWORK)
            assert label in shop.read(RESOURCES["Namespace"], "shop")["metadata"]["labels"]
            role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}
            binding = {"metadata": {"name": "team"}, "roleRef": role}
            await api.create(RESOURCES["Namespace"], {"metadata": {"name": "team"}})
            await api.create(RESOURCES["RoleBinding"], binding, "team")
            with pytest.raises(UserError, match=f"kubectl label namespace team {label}=true"):
                await apply_blog(shop, f"networks: [n]}}\n{NETWORK}", ApplyOptions(), "team")
            assert label.encode() not in await api.read(RESOURCES["Namespace"], "team")

    asyncio.run(main())


def test_a_task_comes_and_goes_with_its_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with open_shop(tmp_path, monkeypatch) as shop:
            task = "x-kybern: {schedule: {dump: {at: '0 0 31 2 *', command: dump}}}"
            for _ in range(2):
                await shop.apply(task)
            assert "cronjob/db-dump unchanged" in shop.said
            await shop.apply("")
            assert not shop.has(RESOURCES["CronJob"], "db-dump")
            await shop.apply(task)
            assert shop.has(RESOURCES["CronJob"], "db-dump")
            await shop.delete()
            assert not shop.has(RESOURCES["CronJob"], "db-dump")

    asyncio.run(main())
