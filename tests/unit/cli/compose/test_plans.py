"""The planners, on states that are made by hand."""

import asyncio
import itertools
import json
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from cli.compose.cluster.history import Entry
from cli.compose.cluster.objects import CLAIM, images_of, name_of
from cli.compose.cluster.state import State, record_object
from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.draft import Draft
from cli.compose.draft.options import ApplyOptions, Consent
from cli.compose.draft.partial_apply import Scope
from cli.compose.execute.base import Tell
from cli.compose.execute.data import BackUp
from cli.compose.execute.fingerprints import TakeFingerprints
from cli.compose.execute.objects import Apply, Delete
from cli.compose.execute.records import NoteProgress, RecordDeploy, StoreRecord
from cli.compose.images.registry_images import Pins
from cli.compose.load.project import LoadOptions, load
from cli.compose.notes import BlockedError
from cli.compose.observe.dry_runs import Action, Step, is_part
from cli.compose.observe.observation import Goal, Observed
from cli.compose.plan import deletions, failure, untouched
from cli.compose.plan.down import DownOptions, plan_down, plan_removal
from cli.compose.plan.lifecycle import plan_restart
from cli.compose.plan.up import plan_up
from cli.compose.releases import deploy_list
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.types import Pod
from kybern.claims.whereabouts import Facts

DB = {"image": "db:1", "volumes": ["x:/data"]}
WEB = {"image": "web:1", "depends_on": ["db"]}
NEW_WEB = WEB | {"image": "web:2"}


class Shop:
    """The project's objects, as the plans so far have left them."""

    def __init__(self, folder):
        self.file, self.owned, self.number = folder / "compose.yaml", {}, 0

    @property
    def state(self):
        claims = {name: each for (kind, name), each in self.owned.items() if kind == CLAIM}
        return State("shop", dict(self.owned), claims, namespace="shop")

    def facts(self, *others):
        claims = [msgspec.convert(each, StorageObject) for each in self.state.claims.values()]
        return Facts("shop", claims, workloads=[*self.state.workloads, *others])

    def plan(self, services, **options):
        self.file.write_text(json.dumps({"services": services, "volumes": {"x": {}, "y": {}}}))
        project, state = load(LoadOptions([self.file], name="shop")), self.state
        settings = ConvertOptions(mounted=state.mounted())
        converted, pins = convert(project, settings, "shop"), Pins({}, images_of(state.workloads), {})
        draft = Draft(project, settings, "shop", converted, state, Scope(), pins)
        self.goal = Goal(converted, state, settings.mounted, ApplyOptions(**options))
        steps = {name_of(each): Step(self._action(each)) for each in converted.manifests()}
        self.number += 1
        return plan_up(draft, self.goal, Observed(steps, self.facts()), self.number)

    def _action(self, document):
        if name_of(document) not in self.owned:
            return Action.CREATE
        return Action.KEEP if is_part(document, self.owned[name_of(document)]) else Action.CHANGE

    def up(self, **services):
        self.store(self.plan(services).operations)

    def store(self, operations):
        for operation in operations:
            documents = []
            if isinstance(operation, Apply):
                documents = [json.loads(json.dumps(operation.document))]
                documents[0]["status"] = dict.fromkeys(("replicas", "updatedReplicas", "readyReplicas"), 1)
                documents[0]["metadata"]["managedFields"] = []
                if documents[0]["kind"] == CLAIM:
                    documents[0]["spec"] |= {"volumeName": "v", "storageClassName": "local"}
            elif isinstance(operation, StoreRecord):
                documents = [record_object("shop", operation.record)]
            elif isinstance(operation, RecordDeploy | NoteProgress):
                context = Mock(client=AsyncMock(project="shop"), history=self.state.history, backups={})
                asyncio.run(operation.run(context))
                documents = [call.args[0] for call in context.client.apply.call_args_list]
            elif isinstance(operation, Delete):
                del self.owned[operation.name]
            self.owned |= {name_of(each): each for each in documents}


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path)


def backed_up(plan):
    return [claim for each in plan.operations if isinstance(each, BackUp) for claim in each.claims]


def test_an_update_and_its_repetition(shop):
    shop.up(db=DB, web=WEB)
    plan = shop.plan({"db": DB, "web": NEW_WEB}, atomic=True)
    assert list(plan.describe()) == [
        "volume x would be backed up (another release of web)",
        "this deploy would be recorded (for --rollback)",
        "db would have to start (web depends on that)",
        "deployment/web would be changed",
        "the project's mounts and images would be recorded (the services have them now)",
        "db, web would have to be healthy (a failure would be undone)",
        "the state of the last deploy would be recorded (it has made its changes)",
    ]
    assert plan.images == ["web: web:1 -> web:2"]
    shop.store(plan.operations)
    assert all(isinstance(each, Tell) for each in shop.plan({"db": DB, "web": NEW_WEB}).operations)


def test_a_new_service_with_a_new_image_gets_a_backup_of_what_it_depends_on(shop):
    shop.up(db=DB)
    plan = shop.plan({"db": DB, "migrate": WEB})
    assert backed_up(plan) == ["x"]
    # It counts as an update, so its backup is required and is recorded.
    backup, noting = plan.operations[:2]
    assert backup.is_required
    assert noting.claims == ["x"]
    assert not backed_up(shop.plan({"db": DB, "other": {"image": "other"}}))


def test_a_service_does_not_own_the_claims_of_one_with_a_longer_name(shop):
    services = {"web": {"image": "a", "volumes": ["/d"], "scale": 2}, "web-test": {"image": "c", "volumes": ["/d"]}}
    shop.up(**services)
    services["web"] = {"image": "b", "volumes": ["/d"], "scale": 2}
    assert [claim[-6:] for claim in backed_up(shop.plan(services))] == ["-web-0", "-web-1"]


def test_services_that_swap_volumes_are_removed_first(shop):
    other = DB | {"volumes": ["y:/data"]}
    shop.up(a=DB, b=other)
    plan = shop.plan({"a": other, "b": DB}, consent=Consent(leave_behind=["x", "y"]))
    kinds = [type(each) for each in plan.operations if isinstance(each, Apply | Delete)]
    assert kinds == [Delete, Delete, Apply, Apply]


@pytest.mark.parametrize(("images", "restarts", "touched"), [("2", 0, []), ("2", 1, ["x"])])
def test_an_image_that_has_run_may_have_migrated_what_it_depends_on(shop, images, restarts, touched):
    shop.up(db=DB, web=WEB)
    for version in images:
        shop.store(shop.plan({"db": DB, "web": WEB | {"image": f"web:{version}"}}, atomic=True).operations[:-1])
    status = {"containerStatuses": [{"name": "web", "restartCount": restarts}]}
    pod = msgspec.convert(shop.owned["Deployment", "web"]["spec"]["template"] | {"status": status}, Pod)
    assert failure.touched_data(shop.goal, shop.state, [pod]) == touched


def site(version, **fields):
    return {"image": f"web:{version}", "volumes": ["y:/uploads"], **fields}


def fingerprinted(shop, **services):
    operations = shop.plan(services, atomic=True).operations
    shop.store(operations[:-1])
    return [claim for each in operations if isinstance(each, TakeFingerprints) for claim in each.claims]


@pytest.mark.parametrize(
    ("fields", "claims"), [({}, ["y"]), ({"depends_on": ["db"]}, []), ({"volumes": ["x:/shared"]}, [])]
)
def test_fingerprints_are_for_a_first_attempt_and_for_claims_without_other_writers(shop, fields, claims):
    shop.up(db=DB, web=site(1, **fields))
    assert fingerprinted(shop, db=DB, web=site(2, **fields)) == claims
    assert not fingerprinted(shop, db=DB, web=site(2, **fields))


@pytest.mark.parametrize(("versions", "stopped"), [("22", ["web"]), ("112", []), ("12", None)])
def test_the_proof_stops_new_pods_and_never_an_old_one(shop, versions, stopped):
    shop.up(web=site(1, scale=2))
    templates = {"1": shop.state.workloads[0]["spec"]["template"]}
    fingerprinted(shop, web=site(2, scale=2))
    templates["2"] = shop.state.workloads[0]["spec"]["template"]
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    pods = [msgspec.convert(templates[version] | {"status": status}, Pod) for version in versions]
    proof = untouched.proof_for(shop.goal, shop.state, pods, {"y": "before"})
    assert (proof and [name for _, name in proof.to_stop]) == stopped
    assert untouched.proof_for(shop.goal, shop.state, pods, {}) is None


@pytest.mark.parametrize("is_whole", [True, False])
def test_down_forgets_neither_the_mounts_nor_the_images(shop, is_whole):
    shop.up(db=DB, other={"image": "other"})
    state, options = shop.state, DownOptions()
    if is_whole:
        deletion = deletions.plan_deletion("shop", state.owned, volumes=False, facts=shop.facts())
        shop.store(plan_down(state, deletion, options, owns_namespace=True).operations)
    else:
        deletion = deletions.plan_service_deletion(
            state, [("StatefulSet", "db")], shop.facts(), volumes=False, all_data=False
        )
        shop.store(plan_removal(state, deletion, ["db"], options).operations)
    assert "db:1" in shop.owned["Secret", "compose.shop.current"]["metadata"]["annotations"].values()
    with pytest.raises(BlockedError):
        shop.plan({"db": DB | {"volumes": ["y:/data"]}})
    # The last images also survive an update that is killed before it has created the service.
    update = {"db": DB | {"image": "db:2"}}
    shop.store(itertools.takewhile(lambda each: not isinstance(each, Apply), shop.plan(update).operations))
    assert backed_up(shop.plan(update)) == ["x"]


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_down_says_that_the_files_of_a_retained_volume_stay(shop, policy):
    shop.up(db=DB)
    shop.owned[CLAIM, "x"]["spec"]["volumeName"] = "one"
    volume = {"metadata": {"name": "one"}, "spec": {"persistentVolumeReclaimPolicy": policy}}
    facts = replace(shop.facts(), volumes=[msgspec.convert(volume, StorageObject)])
    whole = deletions.plan_deletion("shop", shop.owned, volumes=True, facts=facts)
    part = deletions.plan_service_deletion(shop.state, [("StatefulSet", "db")], facts, volumes=True, all_data=False)
    for deletion in (whole, part):
        assert ("Its files stay in pv/one" in deletion.warnings[0]) == (policy == "Retain")


def test_down_spares_the_claim_of_a_cron_job_outside_of_the_project(shop):
    shop.up(db=DB)
    job = {"spec": {"template": shop.owned["StatefulSet", "db"]["spec"]["template"]}}
    other = {"kind": "CronJob", "metadata": {"name": "invoices"}, "spec": {"jobTemplate": job}}
    assert (CLAIM, "x") not in deletions.plan_deletion("shop", shop.owned, volumes=True, facts=shop.facts(other)).doomed


def test_a_restart_backs_up_only_if_a_stopped_service_gets_a_tag_that_was_pushed_again(shop):
    def backups(moved):
        return backed_up(plan_restart(shop.state, [("Deployment", "web")], (), (), moved, None))

    shop.up(db=DB, web=WEB)
    assert backups(["web:1"]) == []
    shop.owned["Deployment", "web"]["spec"]["replicas"] = 0
    assert (backups([]), backups(["web:1"])) == ([], ["x"])


def test_the_history_is_bounded(shop):
    for version in range(1, deploy_list.MAX_EARLIER + 4):
        shop.up(web={"image": f"web:{version}"})
    history = shop.state.history
    assert deploy_list.numbered(history, 2) is None
    assert images_of(history.entries[deploy_list.numbered(history, 3)].workloads) == {"web": "web:3"}
    oldest = Entry(number=99, steps_back=len(history.entries))
    assert deploy_list.is_back_at(deploy_list.with_deploy(history, history.current, oldest), 0)
