"""In generated histories of edits and verbs, no write of an Ingress opens what is protected before and after it.

KYBERN_SITE_HISTORIES is the number of histories.
"""

import contextlib
import json
import os
import random
import re

import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from kybern.api.kinds.networking import INGRESSES
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop
from tests.seeds import tiered

HOSTS = ("a.test", "b.test", "c.test")
PATHS = ("/", "/admin", "/admin/users", "/api")
# No edit lifts the restriction of this page. A stranger may have either the password or an allowed address.
PRIVATE = "/admin/users/1"
KEYS = {"password": "users", "allow": "192.0.2.0/24"}
ANNOTATIONS = {"password": f"{NGINX}auth-secret", "allow": f"{NGINX}allowlist-source-range"}
STEPS = 12


class CutOffError(Exception):
    pass


async def up(shop, sites):
    (shop.folder / "users").write_text("ada:secret")
    # Without a volume, `down` ends the project, and the next `up` begins a new one.
    service = f"expose: [80], volumes: [/data], x-kybern: {{https: {json.dumps(sites)}}}"
    await shop.apply(service, "secrets: {users: {file: users}}")


def guards_of(shop):
    """For each host that serves the private page, what the longest matching rule asks for."""
    best: dict[str, tuple[int, set[str]]] = {}
    for ingress in shop.world.client.all(INGRESSES):
        (rule,) = ingress["spec"]["rules"]
        path = re.sub(r"(/\?)?\(.*", "", rule["http"]["paths"][0]["path"])
        if PRIVATE.startswith(path) and len(path) > best.get(rule["host"], (0,))[0]:
            annotations = ingress["metadata"]["annotations"]
            best[rule["host"]] = len(path), {key for key, name in ANNOTATIONS.items() if name in annotations}
    return {host: keys for host, (_, keys) in best.items()}


def edited(rng):
    hosts = rng.sample(HOSTS, rng.randint(1, 2))
    sites = [{"host": hosts, "path": path} for path in PATHS if path == "/" or rng.random() < 0.5]
    for key, value in KEYS.items():
        holder = rng.choice([None, *(site for site in sites if PRIVATE.startswith(site["path"]))] * 2 + sites[:1])
        for site in sites if holder is not None else ():
            if site is holder:
                site[key] = value
            elif not site["path"].startswith(holder["path"]):
                site[key] = False
    rng.choice(sites)["strip_path"] = True
    rng.shuffle(sites)
    return sites


@pytest.mark.parametrize("seed", tiered(range(int(os.environ.get("KYBERN_SITE_HISTORIES", "30"))), quick=3))
async def test_a_protected_page_never_answers_a_stranger(tmp_path, monkeypatch, seed):
    rng, owed, history = random.Random(seed), set[str](), list[object]()

    def checked(write):
        async def run(client, subject, *arguments, **options):
            result = await write(client, subject, *arguments, **options)
            kind = subject[0] if isinstance(subject, tuple) else subject["kind"]
            if kind == "Ingress" and not options.get("dry_run"):
                assert all(keys >= owed for keys in guards_of(shop).values()), (owed, guards_of(shop), history)
                if rng.random() < 0.06:
                    history.append("cut off")
                    raise CutOffError
            return result

        return run

    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, "a.test")
        monkeypatch.setattr(ProjectClient, "apply", checked(ProjectClient.apply))
        monkeypatch.setattr(ProjectClient, "delete", checked(ProjectClient.delete))
        for step in range(STEPS):
            verb = rng.choice(["up", "up", "up", "rollback", "rollback", "down", "by hand"]) if step else "up"
            history.append(verb)
            with contextlib.suppress(UserError, CutOffError):
                if verb == "up":
                    history.append(sites := edited(rng))
                    await up(shop, sites)
                elif verb == "rollback":
                    await shop.roll_back()
                elif verb == "down":
                    await Lifecycle(shop.client, shop).down(Scope(), volumes=False, orphans=False)
                elif "allow" not in owed:
                    patch = {"metadata": {"annotations": {ANNOTATIONS["allow"]: KEYS["allow"]}}}
                    for ingress in await shop.client.all("Ingress"):
                        await shop.client.api.patch(INGRESSES, ingress["metadata"]["name"], patch, "shop", manager="k")
                history.append("done")
                if guards := guards_of(shop):
                    owed |= set.intersection(*guards.values())


async def test_only_false_removes_a_password(tmp_path, monkeypatch):
    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, "a.test")
        await up(shop, ["b.test", {"host": "b.test", "path": "/admin", "password": "users"}])
        await shop.roll_back()
        assert guards_of(shop) == {"b.test": {"password"}}
        with pytest.raises(UserError, match=r'\{host: "c.test", path: "/admin", password: "SECRET"\}'):
            await up(shop, "c.test")
        await up(shop, {"host": "c.test", "password": False})
        assert guards_of(shop) == {"c.test": set()}
        assert not [each for each in await shop.client.all("Secret") if "https" in each["metadata"]["name"]]
