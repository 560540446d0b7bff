"""Today's code reads each release's trash, users, revocations and Compose records."""

from __future__ import annotations

from datetime import timedelta

import msgspec

from cli.compose.cluster.objects import images_of, name_of
from cli.compose.releases import deploy_list
from kybern.api.records.users import accounts, credentials
from kybern.api.types import Object
from kybern.api.types.rbac import RoleBinding
from kybern.formats import trash
from tests.integration.releases.catalog import Format
from tests.integration.releases.stored import each_release_with


@each_release_with(Format.TRASH)
def test_a_deleted_claim_is_found_in_the_trash_with_its_files(stored):
    (entry,) = trash.entries_in(stored.folder / "volumes" / trash.FOLDER)
    assert entry.is_deleted
    assert entry.record is not None
    assert entry.record.claim is not None
    assert (entry.record.claim.key, entry.record.claim.storage) == ("office/letters", "1Mi")
    assert (entry.data / "draft").read_text() == "Dear Ada\n"


@each_release_with(Format.USERS)
def test_a_user_is_listed_with_its_role(stored):
    account = msgspec.convert(stored.document("serviceaccounts/kybern-users/ada"), Object)
    binding = msgspec.convert(stored.document("rolebindings/default/kybern-user:ada"), RoleBinding)
    key, created = account.metadata.annotations[accounts.KEY_ID], account.metadata.creation_timestamp
    assert created is not None
    user = accounts.user_of(account, [binding], [key], created)
    assert (user.state, list(map(str, user.rights))) == (accounts.VALID, ["edit in default"])


@each_release_with(Format.REVOCATIONS)
def test_a_removed_machines_certificate_stays_revoked(stored):
    revocations = stored.document(f"configmaps/kube-system/{credentials.REVOCATIONS}")["data"]
    revoked = credentials.parse_time(revocations[credentials.key_of("system:node:sold")])
    assert credentials.is_revoked(revocations, "system:node:sold", revoked - timedelta(days=1))
    assert not credentials.is_revoked(revocations, "system:node:sold", revoked + timedelta(days=1))


@each_release_with(Format.COMPOSE_UPDATES)
def test_a_compose_project_has_its_pin_its_task_and_the_backup_for_a_rollback(stored):
    state = stored.project_state("site")
    assert state.record.images["localhost:5000/cache:1"].startswith("localhost:5000/cache:1@sha256:")
    position = deploy_list.before_last_deploy(state.history)
    assert position is not None
    target, backups = state.history.entries[position], deploy_list.backups_since(state.history, position)
    assert deploy_list.numbered(state.history, target.number) == position
    assert images_of(target.workloads)["web"].startswith("kybern/hello:1")
    assert backups["pages"]
    assert list((stored.folder / "backups").rglob(f"snapshots/{backups['pages']}*"))
    (task,) = (task for workload in target.revision.workloads for task in workload.cron_jobs)
    assert task["spec"]["schedule"] == state.owned[name_of(task)]["spec"]["schedule"] == "0 3 1 1 *"


@each_release_with(Format.COMPOSE_RECORDS)
def test_a_compose_project_has_its_mounts_and_a_revision_to_roll_back_to(stored):
    state = stored.project_state("notes")
    assert {location.claim for location in state.mounted().services["db"].values()} == {"folder-data", "index"}
    history = state.history
    assert b'"second"' in msgspec.json.encode(history.current.revision)
    assert b'"first"' in msgspec.json.encode(history.previous.revision)
