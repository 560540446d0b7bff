"""What Compose's daily commands ask of the API does not grow with the project, and they miss no edit by others."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from cli.compose.cluster import rollout
from cli.compose.verbs import exec_command, ps_command
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.api.errors import StatusError
from kybern.api.resources import DEPLOYMENTS
from kybern.client.interface import PatchType
from kybern.errors import UserError
from kybern.explain.model import MAX_NAMES
from tests.integration.control.compose_shop import Shop, open_shop

CHECKED = "healthcheck: {test: [CMD, 'true']}"
POD = "/spec/template/spec"


@pytest.fixture
async def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    # The number of the lock's renewals would depend on the machine.
    monkeypatch.setattr("cli.compose.cluster.lock.RENEW_INTERVAL", 3600)
    monkeypatch.setattr("kybern.api.records.compose.deploys.LOCK_SECONDS", 3600)
    async with open_shop(tmp_path, monkeypatch) as opened:
        yield opened


@dataclass
class Cost:
    requests: list[str] = field(default_factory=list)
    dry_runs: list[str] = field(default_factory=list)
    # The most requests of which each began after the one before had ended.
    chain: int = 0


async def cost_of(shop: Shop, work: Awaitable[object]) -> Cost:
    cost, ask = Cost(), shop.client.api.ask

    async def counted(method, path, query, *rest, **named):
        depth = cost.chain + 1
        cost.requests.append(f"{depth} {method} {path}")
        cost.dry_runs += [path.rpartition("/shop/")[2]] if "dryRun" in query else []
        try:
            return await ask(method, path, query, *rest, **named)
        finally:
            cost.chain = max(cost.chain, depth)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shop.client.api, "ask", counted)
        await work
    return cost


def others(number: int, fields: str = "") -> str:
    return "".join(f"  web{n}: {{image: a, scale: 0, environment: {{N: {n}}}, {fields}}}\n" for n in range(number))


@pytest.mark.parametrize("services", [3, 15, pytest.param(150, marks=[pytest.mark.slow, pytest.mark.timeout(600)])])
async def test_round_trips_do_not_grow_with_the_services(shop: Shop, services: int) -> None:
    db = f"{CHECKED}, volumes: ['db:/db'], ports: ['8080:80'], mem_limit: 64m"
    rest = others(services - 1, "depends_on: {db: {condition: service_healthy}}") + "volumes: {db: }"
    first = await cost_of(shop, shop.apply(db, rest, ApplyOptions(wait=True)))
    assert len({each.split()[0] for each in first.requests if "PATCH" in each and "/web" in each}) <= 12

    unchanged = await cost_of(shop, shop.apply(db, rest))
    assert "deployment/web0 unchanged\n" in shop.said
    assert (f"{services} workloads unchanged" in shop.said) == (services > 3)
    edit = await cost_of(shop, shop.apply(db, rest.replace("scale: 0", "scale: 0, command: b", 1)))
    ps = await cost_of(shop, ps_command.overview(shop.client, explained=True))
    choice = await cost_of(shop, exec_command.chosen(shop.client, "db", 0))
    assert unchanged.dry_runs == []
    assert edit.dry_runs == ["deployments/web0", "pods"]
    assert unchanged.chain == 3
    assert edit.chain == 10
    assert ps.chain == 2
    assert choice.chain == 1
    assert [len(each.requests) for each in (unchanged, edit, ps, choice)] == [20, 28, 11 + services // MAX_NAMES, 1]


@pytest.mark.parametrize("services", [1, 6])
async def test_restart_stop_and_start_change_independent_services_side_by_side(shop: Shop, services: int) -> None:
    await shop.apply("", others(services - 1).replace("scale: 0", "scale: 1"), ApplyOptions(wait=True))
    owners = shop.read(DEPLOYMENTS, "db")["metadata"]["managedFields"]

    async def stop_and_start() -> None:
        await Lifecycle(shop.client, shop).stop(Scope(()))
        await Lifecycle(shop.client, shop).start(Scope(()))

    restart = await cost_of(shop, Lifecycle(shop.client, shop).restart(Scope(())))
    both = await cost_of(shop, stop_and_start())

    restarts = [each.split()[0] for each in restart.requests if "PATCH" in each and "/pods/" in each]
    assert len(restarts) == services
    assert len(set(restarts)) <= 3
    # The journal, the lock with the project, and the entry in the journal come before a pod is read and changed.
    assert min(map(int, restarts)) == 5
    assert sum(each.endswith("/pods") for each in restart.requests) <= 1 + services
    stops_and_starts = [each.split()[0] for each in both.requests if "PATCH" in each and "/deployments/" in each]
    # Each service is stopped and started, and gets its fields back each time. In turn, six would take 24 steps.
    assert len(stops_and_starts) == 4 * services
    assert len(set(stops_and_starts)) <= 8
    assert applied_fields(shop.read(DEPLOYMENTS, "db")["metadata"]["managedFields"]) == applied_fields(owners)


def applied_fields(entries) -> list[dict]:
    return [entry["fieldsV1"] for entry in entries if entry["operation"] == "Apply"]


@pytest.mark.parametrize(
    "field", ["automountServiceAccountToken", "containers/0/readinessProbe/periodSeconds", "containers/0/env/0"]
)
async def test_a_field_that_somebody_has_removed_comes_back(shop: Shop, field: str) -> None:
    await shop.apply(service := "healthcheck: {test: [CMD, a], interval: 10s}, environment: {A: b, C: d}")
    before = shop.read(DEPLOYMENTS, "db")["spec"]
    await edit_by_hand(shop, op="remove", path=f"{POD}/{field}")
    await shop.apply(service)
    assert shop.read(DEPLOYMENTS, "db")["spec"] == before


@pytest.mark.parametrize("field", ["image", "args/-"])
async def test_a_field_that_somebody_has_changed_is_a_conflict(shop: Shop, field: str) -> None:
    await shop.apply("command: a")
    await edit_by_hand(shop, op="add", path=f"{POD}/containers/0/{field}", value="other")
    with pytest.raises(UserError, match="changed by others"):
        await shop.apply("command: a")


async def test_a_field_that_has_left_the_file_goes(shop: Shop) -> None:
    await shop.apply("working_dir: /a")
    await shop.apply("")
    assert "workingDir" not in str(shop.read(DEPLOYMENTS, "db")["spec"])


async def edit_by_hand(shop: Shop, **step: str) -> None:
    await shop.client.api.patch(DEPLOYMENTS, "db", [step], "shop", type=PatchType.JSON, manager="kubectl")


async def test_an_unchanged_up_still_waits_for_a_dependency_that_is_not_healthy(shop, monkeypatch) -> None:
    rest = others(3, "depends_on: {db: {condition: service_healthy}}")
    await shop.apply(CHECKED, rest)
    monkeypatch.setattr("cli.compose.plan.objects.pending", lambda *_, **__: "is not healthy")
    await shop.apply(CHECKED, rest, ApplyOptions(dry_run=True))
    assert shop.said.count("db would have to be healthy") == 1


async def test_why_takes_several_names_and_a_missing_one_hides_no_other(shop: Shop) -> None:
    await shop.apply("", others(1))
    for names in (["db", "web0"], ["db", "gone", "web0"]):
        found = await rollout.explain_all(shop.client, [("Deployment", name) for name in names])
        assert {name: each.object.name for (_, name), each in found.items() if each} == {"db": "db", "web0": "web0"}
    for query in ({"names": ""}, {"names": "db", "name": "db"}, {"names": "db" + ",db" * MAX_NAMES}):
        with pytest.raises(StatusError, match="the parameter name"):
            await shop.client.api.get("/kybern/v1/why", {"kind": "deploy", "namespace": "shop", **query})
