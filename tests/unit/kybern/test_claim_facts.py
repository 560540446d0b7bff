"""The facts about a namespace's claims say what could not be read."""

import asyncio

import pytest

from kybern.api import errors, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups.volume_backups import LIST_PATH
from kybern.api.records.routes.volume_trash import TRASH_PATH
from kybern.claims.fact_reader import gather
from kybern.claims.whereabouts import Place
from kybern.client.fake import FakeClient
from tests.virtual_time import virtual

TIME = "2027-01-01T00:00:00Z"
FORBIDDEN = StatusError(403, Reason.FORBIDDEN, "forbidden")


class Api:
    """The namespaces `shop` and `shop2`. `failures` has errors by path or plural, and None for no answer."""

    def __init__(self, failures=(), warnings=()):
        self.failures, self.warnings, self.store = dict(failures), warnings, FakeClient()
        for name in ("shop", "shop2"):
            for resource in (PERSISTENT_VOLUME_CLAIMS, resources.PODS):
                self.store.put(resource, {"metadata": {"name": name, "namespace": name}})
            spec = {"claimRef": {"namespace": name, "name": name}}
            self.store.put(PERSISTENT_VOLUMES, {"metadata": {"name": name}, "spec": spec})

    async def list(self, resource, namespace=""):
        if resource.plural in self.failures:
            raise self.failures[resource.plural]
        return await self.store.list(resource, namespace)

    async def get(self, path, query, seconds=1.0):
        if path in self.failures:
            await asyncio.sleep(0 if self.failures[path] else seconds)
            raise self.failures[path] or errors.unavailable("no master answers")
        entry = {"name": "entry", "node": "n1", "path": "/t"}
        return {
            TRASH_PATH: {"items": [entry], "warnings": self.warnings},
            LIST_PATH: [{"id": query.get("namespace"), "claim": "db", "time": TIME}],
            "/api/v1/namespaces/shop": {"metadata": {"uid": "uid"}},
        }[path]


async def test_the_facts_are_those_of_one_namespace():
    facts = await gather(Api(), "shop")
    assert [each.name for each in (*facts.claims, *facts.volumes)] == ["shop", "shop"]
    assert [(each["kind"], each["metadata"]["name"]) for each in facts.workloads] == [("Pod", "shop")]
    assert ([each.name for each in facts.trash], [each.id for each in facts.backups]) == (["entry"], ["shop"])
    assert (facts.namespace, facts.uids, facts.unseen) == ("shop", frozenset({"uid"}), {})
    given = await gather(Api({TRASH_PATH: FORBIDDEN, LIST_PATH: FORBIDDEN}), "shop", trash=[], backups=[])
    assert (given.trash, given.backups, given.unseen) == ([], [], {})


@pytest.mark.parametrize(
    ("failure", "why"),
    [
        (FORBIDDEN, "only administrators may list it"),
        (errors.unavailable("it is down"), "it is down"),
        (None, "it was not listed within 5 s"),
    ],
)
@virtual
async def test_a_place_that_cannot_be_searched_is_not_taken_for_empty(failure, why):
    api = Api(dict.fromkeys((TRASH_PATH, LIST_PATH, "/api/v1/namespaces/shop"), failure))
    facts = await gather(api, "shop", patience=5)
    assert (facts.unseen, facts.uids) == ({Place.TRASH: why, Place.BACKUP: why}, None)


async def test_a_tenant_gets_partial_facts_and_a_failed_list_gives_none():
    facts = await gather(Api({"persistentvolumes": FORBIDDEN, "pods": FORBIDDEN}, ["n1 fails", "n2 fails"]), "shop")
    assert facts.unseen == {Place.RETAINED: "only administrators may list it", Place.TRASH: "n1 fails; n2 fails"}
    with pytest.raises(StatusError, match="it is down"):
        await gather(Api({"pods": errors.unavailable("it is down")}), "shop")
