"""The dashboard's summaries and actions have their user's rights, and no more."""

import asyncio
import json
import sys

import pytest

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.kinds.rbac import CLUSTER_ROLES
from master.rest.actions import catalog, handler
from master.rest.route_table import ACTIONS, SUMMARIES
from tests.integration.ui.cluster import fill, shown, token

BACKUP = {"action": "backup", "namespace": "default", "claim": "data"}


def bearer(text):
    return {"Authorization": f"Bearer {text}"}


async def test_summaries_have_only_what_the_user_may_read():
    async with shown() as cluster, cluster.served.session(None) as session:
        await fill(cluster.world)
        damaged = {"metadata": {"name": "a"}, "type": "kubernetes.io/tls", "data": {"tls.crt": "", "tls.key": ""}}
        await cluster.world.client.create(resources.SECRETS, damaged, "default")
        viewer = await token(cluster.world, "viewer", "view", "kube-public")

        async def get(name, credential):
            return await (await session.get(SUMMARIES + name, headers=bearer(credential))).json()

        everything = await get("applications", cluster.token)
        assert [each["name"] for each in everything["applications"]] == ["broken", "nightly", "web"]
        for name in ("applications", "applications?namespace=default"):
            hidden = await get(name, viewer)
            assert (hidden["applications"], hidden["volumes"], "deployments" in hidden["unseen"]) == ([], [], True)
        assert (await get("namespaces", viewer))["items"] == ["kube-public"]
        for name in ("machines", "certificates", "silences", "users"):
            assert "items" in await get(name, cluster.token)
            assert (await get(name, viewer))["code"] == 403
        assert (await get("applications?namespace=a/b", viewer))["code"] == 400
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": "v"}
        await cluster.world.client.create(
            PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "rows"}, "spec": spec}, "default"
        )
        stakes = "stakes?action=delete&kind=PersistentVolumeClaim&name=rows&namespace=default"
        assert [each["claim"] for each in (await get(stakes, cluster.token))["items"]] == ["rows"]
        assert await get(stakes, viewer) == {"items": [], "unseen": ["persistentvolumeclaims"]}
        assert (await get(f"{stakes}&replicas=-1", viewer))["code"] == 400


async def test_the_stakes_of_a_node_name_the_claim_that_a_volume_is_bound_to():
    async with shown() as cluster, cluster.served.session(None) as session:
        create, size = cluster.world.client.create, {"storage": "1Gi"}
        common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]}
        volume = {
            "capacity": size,
            "local": {"path": "/a"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        volume["claimRef"] = {"namespace": "default", "name": "rows"}
        await create(PERSISTENT_VOLUMES, {"metadata": {"name": "v"}, "spec": common | volume})
        # Any tenant can write a volume's name into a claim.
        claim = common | {"resources": {"requests": size}, "volumeName": "v"}
        for namespace, name in (("default", "rows"), ("kube-public", "scratch")):
            await create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": name}, "spec": claim}, namespace)
        answer = await session.get(f"{SUMMARIES}stakes?action=delete&kind=Node&name=n1", headers=bearer(cluster.token))
        (stake,) = (await answer.json())["items"]
        assert "the only copy of default/rows (1Gi, no backup" in stake["text"]


@pytest.mark.slow
async def test_an_action_is_checked_and_runs_with_the_users_token(monkeypatch):
    async with shown() as cluster, cluster.served.session(None) as session, cluster.served.session() as certified:

        async def post(body, credential=cluster.token, **headers):
            answer = await session.post(ACTIONS, json=body, headers=bearer(credential) | headers)
            return answer.status, await answer.text()

        for change in ({"claim": "--init"}, {"claim": "../a"}, {"claim": "a\n"}, {"action": "reset"}, {"dir": "a"}):
            assert (await post(BACKUP | change))[0] == 400
        for headers in (
            {"Content-Type": "text/plain"},
            {"Impersonate-User": "a", "Impersonate-Group": "system:masters"},
        ):
            assert (await post(BACKUP, **headers))[0] == 400
        assert (await post(BACKUP, await token(cluster.world, "viewer", "view")))[0] == 403
        assert "kybern backup volume run data -n default" in await (await certified.post(ACTIONS, json=BACKUP)).text()

        rule = {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["patch"]}
        await cluster.world.client.create(CLUSTER_ROLES, {"metadata": {"name": "patcher"}, "rules": [rule]})
        _, text = await post(BACKUP, await token(cluster.world, "patcher", "patcher"))
        _, refusal, hint, outcome = map(json.loads, text.splitlines())
        assert 'kube-system:patcher" cannot get' in refusal["line"]
        assert "ask an administrator" in hint["line"]
        assert outcome == {"succeeded": False}

        monkeypatch.setattr(handler, "MAX_RUNNING", 0)
        assert (await post(BACKUP))[0] == 429


async def test_tenants_cannot_take_the_action_slots_of_administrators(monkeypatch):
    finish = asyncio.Event()
    monkeypatch.setattr(handler, "_run", lambda *_: finish.wait())
    async with shown() as cluster, cluster.served.session(None) as session:
        tenants = {name: await token(cluster.world, f"of-{name}", "edit", name) for name in ("default", "kube-public")}
        callers = [*tenants.items()] * 3 + [("default", cluster.token)]
        answers = [
            await session.post(ACTIONS, json=BACKUP | {"namespace": namespace}, headers=bearer(credential))
            for namespace, credential in callers
        ]
        finish.set()
        await asyncio.gather(*(answer.read() for answer in answers))
        assert [answer.status for answer in answers] == [200, 200, 200, 200, 429, 429, 200]


async def test_a_silence_takes_the_right_to_change_settings():
    async with shown() as cluster, cluster.served.session(None) as session:
        editor = bearer(await token(cluster.world, "editor", "edit"))
        answer = await session.post(ACTIONS, json={"action": "unsilence", "id": "a"}, headers=editor)
        text = await answer.text()
        assert answer.status == 403, text


@pytest.mark.slow
async def test_an_action_that_only_computes_is_ended(monkeypatch, tmp_path):
    program = tmp_path / "kybern"
    program.write_text(f"#!{sys.executable}\nimport time\nwhile time.process_time() < 3: pass\n")
    program.chmod(0o700)
    async with shown() as cluster, cluster.served.session(None) as session:
        monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
        monkeypatch.setattr(catalog, "MAX_CPU_SECONDS", 1)
        body = {"action": "rollback", "namespace": "default", "project": "shop"}
        text = await (await session.post(ACTIONS, json=body, headers=bearer(cluster.token))).text()
        assert json.loads(text.splitlines()[-1]) == {"succeeded": False}
        assert "CPU time" in text
