"""Whether the old or the new pod comes first in an update, and how the pods behind an Ingress start and end."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from cli.compose.convert.service import one_off
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.notes import Weight
from tests.unit.cli.compose.converted import converted, notes, of_kind, service, texts

ORDER = "update_config: {order: start-first}"
FIRST = f"deploy: {{{ORDER}}}"
SITE = "expose: [80], x-kybern: {https: shop.example}"
UP = ConvertOptions(folders_on="n1")


def file(web: str, others: str = "") -> str:
    return f"services: {{web: {{image: a, {web}}}, {others}}}\nvolumes: {{data: }}"


@pytest.mark.parametrize("volume", ["data:/data", "/data", "/srv/data:/data"])
def test_start_first_overlaps_on_the_same_volumes_and_node(tmp_path: Path, volume: str) -> None:
    new, older = (converted(tmp_path, file(f"volumes: ['{volume}'], {order}"), UP) for order in (FIRST, ""))
    spec, released = of_kind(new, "Deployment")["web"]["spec"], older.workloads[0].document
    assert spec["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert list(spec["template"]["spec"]["affinity"]) == ["podAffinity"]
    assert any("both write" in text for text in texts(new, Weight.DATA))
    assert released["kind"] == "StatefulSet" or released["spec"]["strategy"] == {"type": "Recreate"}
    assert spec["template"]["spec"]["volumes"] == released["spec"]["template"]["spec"]["volumes"]
    assert new.shared == older.shared


@pytest.mark.parametrize(
    ("web", "others", "reason"),
    [
        ("deploy: {update_config: {order: stop-first}}", "", "writes to a volume"),
        (f"{FIRST}, devices: [/dev/ttyUSB0]", "", "device"),
        (f"{FIRST}, network_mode: host", "", "two of its pods"),
        (f"{FIRST}, ports: [{{target: 80, published: 81, mode: host}}]", "", "two of its pods"),
        (f"deploy: {{{ORDER}, placement: {{max_replicas_per_node: 1}}}}", "", "two of its pods"),
        (f"{FIRST}, scale: 2", "", "anonymous volume"),
        (f"{FIRST}, expose: [5432]", "", "PostgreSQL"),
        (FIRST, "db: {image: b, network_mode: 'service:web', volumes: [/db]}", "db writes data"),
    ],
)
def test_a_writer_that_stops_first_is_told_why(tmp_path: Path, web: str, others: str, reason: str) -> None:
    project = converted(tmp_path, file(f"volumes: [/data], {web}", others), UP)
    assert list(of_kind(project, "StatefulSet")) == ["web"]
    assert any(reason in note and "stops before" in note for note in notes(project))


def test_a_site_is_ready_once_it_listens_and_drains_beside_its_grace_period(tmp_path: Path) -> None:
    workload, container = service(tmp_path, f"{SITE}, stop_grace_period: 5s")
    assert container["startupProbe"]["tcpSocket"] == {"port": 80}
    assert container["lifecycle"] == {"preStop": {"sleep": {"seconds": 2}}}
    assert workload["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] == 7
    plain, _ = service(tmp_path, "expose: [80], stop_grace_period: 5s")
    assert one_off.template(workload, "web") == one_off.template(plain, "web")


@pytest.mark.parametrize("check", ["{test: 'true'}", "{disable: true}"])
def test_a_sites_own_health_check_and_hook_stay_the_only_ones(tmp_path: Path, check: str) -> None:
    own = f"healthcheck: {check}, pre_stop: [{{command: quit}}]"
    assert service(tmp_path, f"{SITE}, {own}") == service(tmp_path, f"expose: [80], {own}")


@pytest.mark.parametrize(
    ("web", "settings", "is_told"),
    [
        (f"{SITE}, volumes: ['data:/data']", UP, True),
        (f"{SITE}, volumes: ['/srv/data:/data']", UP, True),
        (f"{SITE}, volumes: ['data:/data'], {FIRST}", UP, False),
        (f"{SITE}, volumes: ['data:/data'], deploy: {{update_config: {{order: stop-first}}}}", UP, False),
        (f"{SITE}, volumes: ['data:/data'], scale: 2", UP, False),
        (f"{SITE}, volumes: ['data:/data'], devices: [/dev/ttyUSB0]", UP, False),
        ("volumes: ['data:/data']", UP, False),
        (SITE, UP, False),
    ],
)
def test_a_site_that_a_crash_would_take_down_is_told_of_start_first(
    tmp_path: Path, web: str, settings: ConvertOptions, *, is_told: bool
) -> None:
    project = converted(tmp_path, file(f"build: ., {web}"), replace(settings, build=True))
    assert any(FIRST in text for text in texts(project, Weight.DATA)) == is_told


def test_start_first_is_not_suggested_for_somebody_elses_program(tmp_path: Path) -> None:
    project = converted(tmp_path, file(f"{SITE}, volumes: ['data:/data']"), UP)
    assert not any(FIRST in note for note in notes(project))
