"""Scheduled tasks, from `x-kybern` and from Ofelia's labels."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from cli.compose import naming
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.mounted import Mounted, Record
from cli.compose.notes import Weight
from tests.unit.cli.compose.converted import converted, of_kind, texts

LABELS = {"ofelia.enabled": "true", "ofelia.job-exec.dump.command": "dump -o 'a b'"}


def project(folder: Path, db: dict[str, Any], ofelia: str = "", **settings: Any) -> ConvertedProject:
    services: dict[str, Any] = {"db": {"image": "db", "restart": "always", "volumes": ["data:/data"], **db}}
    if ofelia:
        socket = ["/var/run/docker.sock:/var/run/docker.sock:ro"]
        image = f"mcuadros/ofelia:{ofelia}"
        services["ofelia"] = {"image": image, "command": "daemon --docker", "volumes": socket, "depends_on": ["db"]}
    file = {"services": services, "volumes": {"data": None}, "networks": {"closed": {"internal": True}}}
    return converted(folder, json.dumps(file), ConvertOptions(**settings))


def test_a_task_has_the_services_data_and_restrictions_and_gets_none_of_its_requests(tmp_path: Path) -> None:
    task = {"at": "0 3 * * *", "command": "dump >/data/x", "time_zone": "Europe/Berlin"}
    db = {"x-kybern": {"schedule": {"dump": task}}, "networks": ["closed"], "environment": ["PASSWORD=secret"]}
    result = project(tmp_path, db | {"entrypoint": "/init", "command": "serve", "healthcheck": {"test": "true"}})
    spec = of_kind(result, "CronJob")["db-dump"]["spec"]
    assert spec["schedule"] == "0 3 * * *"
    assert spec["timeZone"] == "Europe/Berlin"
    assert spec["concurrencyPolicy"] == "Forbid"
    pod, own = spec["jobTemplate"]["spec"]["template"], result.workloads[0].document["spec"]["template"]["spec"]
    container = pod["spec"]["containers"][0]
    assert container["command"] == ["/bin/sh", "-c", "dump >/data/x"]
    assert container.keys() & {"args", "readinessProbe"} == set()
    assert container["env"] == own["containers"][0]["env"]
    assert pod["spec"]["volumes"] == own["volumes"]
    labels = pod["metadata"]["labels"].items()
    assert not any(each["spec"]["selector"].items() <= labels for each in of_kind(result, "Service").values())
    policies = (each["spec"] for each in of_kind(result, "NetworkPolicy").values())
    assert any("Egress" in p["policyTypes"] and p["podSelector"]["matchLabels"].items() <= labels for p in policies)


@pytest.mark.parametrize(
    ("task", "message"),
    [
        ({"at": "@daily"}, "would start db a second time"),
        ({"at": "0 0 3 * * *", "command": "x"}, "services.db.x-kybern.schedule.t: '0 0 3 .* is no schedule"),
        ({"at": "@every 10s", "command": "x"}, "more often than once a minute"),
        ({"at": "@daily", "command": "x", "time_zone": "../x"}, "is no time zone"),
        ({"at": "@daily", "comand": "x"}, "did you mean command"),
    ],
)
def test_a_task_that_cannot_be_kept_is_an_error(tmp_path: Path, task: dict[str, str], message: str) -> None:
    with pytest.raises(ComposeError, match=message):
        project(tmp_path, {"x-kybern": {"schedule": {"t": task}}})


@pytest.mark.parametrize(
    ("version", "written", "expected"),
    [
        ("latest", "30 0 1 * * *", "0 1 * * *"),
        ("latest", "@every 1h30m", "@every 1h30m"),
        ("", "CRON_TZ=Asia/Tokyo @daily", "@daily"),
        ("0.3.20", "0 5 1 * *", "5 1 * * *"),
        ("v0.4.0", "0 5 1 * *", "0 5 1 * *"),
        ("latest", "0 5 1 * *", None),
        ("latest", "*/10 * * * * *", None),
        ("latest", "@every 5s", None),
    ],
)
def test_ofelias_schedules(tmp_path: Path, version: str, written: str, expected: str | None) -> None:
    result = project(tmp_path, {"labels": {**LABELS, "ofelia.job-exec.dump.Schedule": written}}, version)
    schedules = [each["spec"]["schedule"] for each in of_kind(result, "CronJob").values()]
    assert schedules == ([expected] if expected else [])
    assert bool(texts(result, Weight.BLOCKS)) == (expected is None)
    assert [each.document["metadata"]["name"] for each in result.workloads] == ["db"]


def test_ofelias_jobs_run_as_root_unless_an_older_version_has_ignored_them(tmp_path: Path) -> None:
    db = {"user": "70", "labels": {**LABELS, "ofelia.job-exec.dump.schedule": "@hourly"}}
    workload = project(tmp_path, db).workloads[0].document
    again = project(tmp_path, db, applied={("StatefulSet", "db"): workload})
    pod = of_kind(again, "CronJob")["db-dump"]["spec"]["jobTemplate"]["spec"]["template"]
    container = pod["spec"]["containers"][0]
    assert container["command"] == ["dump", "-o", "a b"]
    assert container["securityContext"] == {"runAsUser": 0}
    assert pod["metadata"]["labels"][naming.ONE_OFF] == "db"
    del workload["metadata"]["annotations"]
    older = project(tmp_path, db, applied={("StatefulSet", "db"): workload})
    assert not of_kind(older, "CronJob")
    assert [(note.weight, note.harmless) for note in older.notes] == [(Weight.DIFFERENCE, True)]


@pytest.mark.parametrize(
    ("image", "command", "stops"),
    [
        ("app", "wget -qO- http://127.0.0.1:5000/rows | gzip >/data/x", "always"),
        ("app", "pg_dump postgres://me@localhost/shop", "always"),
        ("app", "mysqldump -hlocalhost shop", "always"),
        ("postgres:17", "pg_dump -U me shop | gzip >/data/x", "always"),
        ("postgres:17", "psql -h db -c checkpoint; /usr/bin/pg_dumpall >/data/x; df -h", "always"),
        ("docker.io/library/mariadb", "mariadb-dump -A >/data/x", "always"),
        ("redis", "redis-cli save", "always"),
        ("postgres:17", "/backup.sh", "the move"),
        ("app", "mysqldump shop", "the move"),
        ("app", "dump | gzip >/data/x", "the move"),
        ("postgres:17", "pg_dump -h db shop | gzip >/data/x", "never"),
        ("postgres:17", "PGHOST=db pg_dump shop", "never"),
        ("mysql", "find /var/lib/mysql -name old -delete", "never"),
        ("app", "/cron.sh | mail root@localhost >/dev/null 2>&1", "never"),
    ],
)
def test_an_ofelia_job_that_needs_its_local_server_stops(tmp_path: Path, image: str, command: str, stops: str) -> None:
    job = {"ofelia.job-exec.dump.schedule": "@daily", "ofelia.job-exec.dump.command": f"sh -c '{command}'"}
    db = {"image": image, "labels": LABELS | job}
    first = project(tmp_path, db)
    later = project(tmp_path, db, mounted=Mounted(record=Record(last_images={"db": image})))
    assert [bool(texts(each, Weight.BLOCKS)) for each in (first, later)] == [stops != "never", stops == "always"]
    assert any("connect to the host db" in note.text for note in later.notes) == (stops != "never")


@pytest.mark.parametrize(("host", "stops"), [("db", False), ("localhost", True), ("/run/postgresql", True)])
def test_a_variable_can_name_the_host_for_an_ofelia_job(tmp_path: Path, host: str, stops: bool) -> None:
    job = {"schedule": "@daily", "command": "pg_dumpall", "environment": f"PGHOST={host}"}
    labels = LABELS | {f"ofelia.job-exec.dump.{key}": value for key, value in job.items()}
    assert bool(texts(project(tmp_path, {"image": "postgres", "labels": labels}), Weight.BLOCKS)) == stops
