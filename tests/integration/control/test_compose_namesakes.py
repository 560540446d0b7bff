"""A project from another folder or repository does not silently replace one of the same name."""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.project import LoadOptions, load
from cli.compose.observe.checkout import repository_name
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import Applier, ApplyOptions
from kybern.errors import UserError
from tests.integration.control.compose_shop import Shop, open_shop

WARNING = "shop was last deployed from"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    async with open_shop(tmp_path, monkeypatch) as opened:
        (tmp_path / "git").symlink_to("/usr/bin/git")
        yield opened


def checkout(shop: Shop, parent: str, image: str, remote: str = "") -> Path:
    (folder := shop.folder / parent / "shop").mkdir(parents=True)
    (folder / "compose.yaml").write_text(f"services: {{app: {{image: '{image}', stop_grace_period: 1s}}}}")
    for words in (["init", "-q"], ["remote", "add", "origin", remote]) if remote else ():
        subprocess.run(["git", *words], cwd=folder, check=True, env={"PATH": os.defpath})
    return folder


async def up(shop: Shop, folder: Path, name: str = "") -> str:
    shop.said = ""
    await Applier(shop.client, ApplyOptions(), shop).apply(load(LoadOptions([folder], name=name)), ConvertOptions())
    return shop.said


async def test_another_project_in_a_folder_of_the_same_name_is_refused_until_its_user_types_the_name(
    shop: Shop,
) -> None:
    first, second = checkout(shop, "a", "wiki"), checkout(shop, "b", "blog")
    await up(shop, first)
    with pytest.raises(UserError, match=f"{WARNING} {first}"):
        await up(shop, second)
    with pytest.raises(UserError, match=WARNING):
        await Lifecycle(shop.client, shop).down(Scope((), load(LoadOptions([second]))), volumes=True, orphans=False)
    with pytest.raises(UserError, match=WARNING):
        await Lifecycle(shop.client, shop).stop(Scope((), load(LoadOptions([second]))))
    assert WARNING in await up(shop, second, name="shop")
    assert WARNING not in await up(shop, second)


async def test_the_next_release_in_a_new_folder_gets_only_a_warning(shop: Shop) -> None:
    await up(shop, checkout(shop, "1", "wiki:1"))
    assert WARNING in await up(shop, checkout(shop, "2", "wiki:2"))


async def test_a_release_that_drops_a_service_gets_only_a_warning(shop: Shop) -> None:
    first = checkout(shop, "1", "wiki")
    (first / "compose.override.yaml").write_text("services: {worker: {image: wiki, stop_grace_period: 1s}}")
    await up(shop, first)
    assert WARNING in await up(shop, checkout(shop, "2", "wiki"))


async def test_a_copy_of_the_folder_does_not_delete_the_volumes(shop: Shop) -> None:
    await up(shop, checkout(shop, "live", "wiki"))
    copy = Scope((), load(LoadOptions([checkout(shop, "staging", "wiki")])))
    with pytest.raises(UserError, match="would delete its volumes"):
        await Lifecycle(shop.client, shop).down(copy, volumes=True, orphans=False)


async def test_another_repository_with_the_same_images_is_refused(shop: Shop) -> None:
    await up(shop, checkout(shop, "a", "blog", "git@git.test:ada/blog.git"))
    with pytest.raises(UserError, match="another repository"):
        await up(shop, checkout(shop, "b", "blog", "git@git.test:bob/blog.git"))


async def test_a_fresh_checkout_of_the_same_repository_gets_no_word(shop: Shop) -> None:
    await up(shop, checkout(shop, "laptop", "wiki", "git@git.test:ada/shop.git"))
    assert WARNING not in await up(shop, checkout(shop, "ci", "blog", "https://job:token@git.test/ada/shop"))


@pytest.mark.parametrize(
    "url", ["git@git.test:ada/shop.git", "https://job:p@ss@git.test/Ada/shop/", "ssh://git@git.test:2222/ada/shop.git"]
)
def test_a_repository_has_one_name_without_a_password(url: str) -> None:
    assert repository_name(url) == "git.test/ada/shop"
