"""The code that decides about deleting or access, and the quick tests of it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class Area:
    """`code` has the names of the functions to mutate, by file; no names stand for all. `tests` are below tests/."""

    code: Mapping[str, str]
    tests: tuple[str, ...]
    # How many mutants are tried unless the command says otherwise: fewer where the tests are slow.
    sample: int
    # Single tests among `tests` that cannot run in the sandbox.
    without: tuple[str, ...] = ()


AREAS = {
    "volumes": Area(
        {
            "node/volumes/reclaimer.py": "pods_using is_reclaimable directory_of remove_directory _reclaim _remove "
            "_paths_in_use",
            "node/volumes/identity.py": "decide",
            "node/volumes/fs/tree.py": "remove _remove_contents is_mount_point",
            "master/controllers/storage/persistent_volumes.py": "phase _sync_volume _reclaim _sharing _set_finalizers "
            "_is_absent _claim_exists",
            "master/controllers/storage/protection.py": "uses _is_shut_down _keep reconcile _used",
        },
        (
            "unit/node/volumes/fs",
            "unit/node/volumes/test_deletion.py",
            "unit/node/volumes/test_identity.py",
            "unit/node/volumes/test_reclaim_decisions.py",
            "unit/node/volumes/test_reclaimer.py",
            "unit/master/controllers/storage",
            "integration/control/test_protection.py",
        ),
        sample=80,
    ),
    "backups": Area(
        {
            "kybern/backups/retention.py": "",
            "kybern/backups/marks.py": "snapshots_of classify",
            "master/controllers/backups/repository.py": "check_owner tidy",
            "master/controllers/backups/requests.py": "_remove_abandoned _is_disposable",
            "master/controllers/backups/transfers/sources.py": "_grant",
            "master/controllers/backups/transfers/volume_switch.py": "is_switched settle _dispose _remove _leftover",
            "master/controllers/backups/transfers/evidence.py": "",
            "master/controllers/backups/transfers/transfer.py": "_check_replaceable _commit _may_remove",
            "node/backup/directories.py": "remove",
        },
        (
            "unit/kybern/backups/test_marks.py",
            "unit/master/controllers/backups",
            "unit/node/backup/test_pure.py",
            "unit/node/backup/test_removal.py",
        ),
        sample=40,
    ),
    "garbage-collection": Area(
        {
            "master/controllers/garbage_collector/references.py": "",
            "master/controllers/garbage_collector/collector.py": "reconcile _owner _elsewhere _act _all_dependents "
            "_orphan _without_finalizer _patch",
            "master/controllers/workloads/pod_gc.py": "surplus time_left reconcile _orphaned _remove _out_of_service",
            "master/controllers/api/namespaces.py": "_needs_contents reconcile _still_exists _empty _empty_kind "
            "_delete _finalize",
        },
        (
            "unit/master/controllers/garbage_collector",
            "unit/master/controllers/test_decisions.py",
            "unit/master/controllers/test_housekeeping.py",
            "unit/master/controllers/test_nodes.py",
            "integration/control/test_garbage.py",
        ),
        sample=50,
    ),
    "authorization": Area(
        {
            "master/auth/authorizer.py": "",
            "master/auth/impersonation.py": "",
            "master/auth/node_authorizer.py": "",
            "master/auth/rbac.py": "",
            "master/auth/rbac_rules.py": "matches _matches_value _matches_resource _matches_url uncovered _break_down "
            "_covers",
        },
        (
            "unit/master/auth",
            "integration/apiserver/test_authorization.py",
            "integration/apiserver/test_rbac.py",
            "integration/apiserver/test_reviews.py",
        ),
        sample=120,
    ),
    "admission": Area(
        {
            "master/admission/plugins/certificates.py": "admit _admit_create _admit_status check_signer "
            "_keep_decisions",
            "master/admission/plugins/mountable_secrets.py": "",
            "master/admission/plugins/node_restriction.py": "",
            "master/admission/plugins/pod_security.py": "violations policy_of admit _check_pod _significant",
            "master/admission/plugins/pod_security_standards.py": "",
            "master/admission/plugins/rbac_escalation.py": "",
        },
        (
            "unit/master/admission/plugins",
            "integration/apiserver/test_admission.py",
            "integration/apiserver/test_advisories.py",
            "integration/apiserver/test_certificate_requests.py",
            "integration/apiserver/test_node_restriction.py",
            "integration/apiserver/test_rbac.py",
        ),
        sample=120,
    ),
    "ingress": Area(
        {
            "kybern/api/records/ingress/ingress_annotations.py": (
                "options_of auth_secret guards_of _restricts networks_in"
            ),
            "node/proxy/ingress/config/annotations/auth.py": "basic external",
            "node/proxy/ingress/config/annotations/nginx.py": "get refuse switch flag parse _basic_auth _external_auth",
            "kybern/api/records/ingress/htpasswd.py": "",
            "node/proxy/ingress/config/annotations/policy.py": "__init__ admission _admit",
            "node/proxy/ingress/config/guards.py": "entry add_path add_expression",
        },
        ("unit/node/proxy/ingress", "unit/kybern/api/test_htpasswd.py"),
        sample=120,
    ),
    "compose": Area(
        {
            "cli/compose/verbs/rollback.py": "after_failure _with_exact_parts",
            "cli/compose/plan/data_at_risk.py": "",
            "cli/compose/plan/guards/claim_changes.py": "",
            "cli/compose/execute/data_backups.py": "",
            "cli/compose/plan/deletions.py": "",
            "cli/compose/plan/what_ran.py": "",
            "cli/compose/plan/earlier_pods.py": "",
            "cli/compose/releases/deploy_list.py": "",
            "cli/compose/cluster/revisions.py": "_is_of_a_project",
            "cli/compose/plan/guards/moved_out.py": "",
            "cli/compose/plan/guards/protections.py": "",
            "cli/compose/cluster/shutdown.py": "wait_for_pods _wait_for",
            "cli/shared/writers.py": "await_end delete_pod",
            "cli/compose/plan/rollback_point.py": "",
            "cli/compose/plan/down.py": "",
            "cli/compose/plan/failure.py": "",
            "cli/compose/plan/rollback.py": "",
            "cli/compose/convert/https/routes.py": "merge_routes documents",
            "cli/compose/ownership.py": "",
        },
        (
            "unit/cli/compose/test_claim_changes.py",
            "unit/cli/compose/test_forged_history.py",
            "unit/cli/compose/test_https.py",
            "unit/cli/compose/test_plans.py",
            "unit/cli/compose/test_protections.py",
            "unit/cli/compose/test_restrictions.py",
            "unit/cli/compose/test_sharing.py",
            "unit/cli/compose/test_storage.py",
            "property/master/volumes/test_plans.py",
            "property/master/volumes/test_project_data.py",
            "property/master/volumes/test_updates.py",
            "integration/control/test_compose_lifecycle.py",
            "integration/control/test_compose_ownership.py",
            "integration/control/test_compose_protections.py",
            "integration/control/test_compose_updates.py",
        ),
        sample=25,
    ),
    "moving": Area(
        {
            "cli/data/backups/restoring/staging_copy.py": "",
            "cli/data/moving/namespace_export.py": "export _with_data _begin _resume _add_volume",
            "cli/data/moving/folder.py": "read_index verify",
            "cli/data/moving/namespace_import.py": "run _check_target _plan _is_in_use _newer_data "
            "_create_namespace _complete_namespace _is_filled _fill _send _fill_through_pod",
            "cli/data/moving/objects.py": "chosen portable has_data groups",
            "cli/data/moving/restrictions.py": "",
            "cli/data/moving/stopped_workloads.py": "",
            "kybern/backups/restore/per_node_volumes.py": "",
        },
        (
            "unit/cli/data/moving",
            "property/master/volumes/test_imports.py",
            "integration/moving/test_copies.py",
            "integration/moving/test_import_rules.py",
            "integration/moving/test_writers.py",
        ),
        sample=25,
    ),
    "claims": Area(
        dict.fromkeys((f"kybern/claims/{name}.py" for name in ("fact_reader", "stakes", "users", "whereabouts")), ""),
        (
            "unit/kybern/test_claims.py",
            "unit/kybern/test_claim_facts.py",
            "unit/cli/compose/test_claim_changes.py",
        ),
        sample=25,
    ),
    "disks": Area(
        {
            "node/disk/owner.py": "",
            "node/disk/policy.py": "",
            "node/volumes/trash_gate.py": "",
            "node/volumes/trash_holds.py": "",
            "node/volumes/trash_keeper.py": "_through_gate _purge_if_free _deleted _is_held _expire",
        },
        (
            "unit/node/backup/test_room.py",
            "unit/node/disk",
            "unit/node/volumes/test_trash_gate.py",
            "unit/node/volumes/test_trash_holds.py",
            "unit/node/volumes/test_trash_keeper.py",
            "integration/apiserver/test_trash_gate.py",
        ),
        sample=25,
        without=("unit/node/backup/test_room.py::test_an_import_gets_room_for_each_piece_that_has_arrived",),
    ),
}
