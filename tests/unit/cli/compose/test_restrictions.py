"""Compose settings that restrict access or keep data: converted, or refused with the reason."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from tests.unit.cli.compose.converted import converted, notes, service


def specs(project: ConvertedProject, kind: str) -> dict[str, Any]:
    return {d["metadata"]["name"]: d.get("spec") for d in project.manifests() if d["kind"] == kind}


@pytest.mark.parametrize(
    "text",
    [
        "network_mode: 'container:other'",
        "security_opt: ['seccomp=./strict.json']",
        "security_opt: ['label=type:svirt_apache_t']",
        "userns_mode: auto",
    ],
)
def test_service_with_an_unconvertible_restriction_is_refused(tmp_path: Path, text: str) -> None:
    project = converted(tmp_path, f"services: {{web: {{image: a, {text}}}, vpn: {{image: b}}}}")
    assert project.refused == ["web"]
    assert list(specs(project, "Deployment")) == ["vpn"]
    assert "refused, because" in notes(project)[0]


@pytest.mark.parametrize(
    ("text", "context"),
    [
        ("user: postgres", {"runAsNonRoot": True}),
        ("user: 'nobody:nogroup'", {"runAsUser": 65534, "runAsGroup": 65534}),
        ("security_opt: ['apparmor=shop']", {"appArmorProfile": {"type": "Localhost", "localhostProfile": "shop"}}),
    ],
)
def test_security_context(tmp_path: Path, text: str, context: dict[str, Any]) -> None:
    assert service(tmp_path, text)[1]["securityContext"] == context


def test_internal_network_and_network_mode_none_have_no_way_out(tmp_path: Path) -> None:
    text = """
    services:
      db: {image: a, networks: [back], ports: ['5432:5432']}
      web: {image: a, networks: [back, default], ports: [{target: 80, published: 81, mode: host}]}
      offline: {image: a, network_mode: none}
    networks: {back: {internal: true}}
    """
    project = converted(tmp_path, text)
    policies = specs(project, "NetworkPolicy")
    assert policies["internal-db"]["egress"] == [{"to": policies["network-back"]["ingress"][0]["from"][:-1]}]
    assert policies["internal-offline"].keys() == {"podSelector", "policyTypes"}
    assert policies["internal-offline"]["policyTypes"] == ["Ingress", "Egress"]
    assert policies["published-web"]["ingress"] == [{"ports": [{"port": 80, "protocol": "TCP"}]}]
    assert "internal-web" not in policies
    assert "db-published" not in specs(project, "Service")


@pytest.mark.parametrize(
    ("port", "options"),
    [
        ("127.0.0.1:81:80", ""),
        ("192.168.1.5:81:80", ""),
        ("[0:0:0:0:0:0:0:1]:81:80", ""),
        ("81:80", "com.docker.network.bridge.host_binding_ipv4: 127.0.0.1"),
    ],
)
def test_port_bound_to_one_address_is_not_opened_to_others(tmp_path: Path, port: str, options: str) -> None:
    networks = f"networks: {{default: {{driver_opts: {{{options}}}}}}}"
    project = converted(tmp_path, f"services: {{db: {{image: a, ports: ['{port}']}}}}\n{networks}")
    assert {spec.get("type", "ClusterIP") for spec in specs(project, "Service").values()} == {"ClusterIP"}
    assert ("db-localhost" in specs(project, "Service")) == ("127.0.0.1" in port + options)
    assert list(specs(project, "NetworkPolicy")) == ["project-shop"]


def test_a_config_without_a_file_has_composes_default_mode(tmp_path: Path) -> None:
    project = converted(tmp_path, "services: {web: {image: a, configs: [c]}}\nconfigs: {c: {content: text}}")
    assert specs(project, "Deployment")["web"]["template"]["spec"]["volumes"][0]["configMap"]["defaultMode"] == 0o444


def test_writers_of_host_folders_and_nfs_never_overlap(tmp_path: Path) -> None:
    text = """
    services:
      host: {image: a, volumes: ['/srv/a_b:/a', '/srv/a-b:/b'], deploy: {update_config: {parallelism: 1}}}
      reader: {image: a, expose: [80], volumes: ['/srv/a_b:/a:ro']}
      nfs: {image: a, volumes: ['share:/data']}
      once: {image: a, restart: on-failure, volumes: ['/srv/a_b:/a']}
    volumes: {share: {driver_opts: {type: nfs, o: addr=192.0.2.1, device: ':/x'}}}
    """
    project = converted(tmp_path, text, ConvertOptions(folders_on="n1"))
    deployments = specs(project, "Deployment")
    assert deployments["host"]["strategy"] == {"type": "Recreate"}
    assert deployments["reader"].get("strategy") is None
    volumes = deployments["host"]["template"]["spec"]["volumes"]
    assert [volume["hostPath"]["path"] for volume in volumes] == ["/srv/a_b", "/srv/a-b"]
    assert list(specs(project, "StatefulSet")) == ["nfs"]
    assert specs(project, "Job")["once"]["podReplacementPolicy"] == "Failed"


@pytest.mark.parametrize(
    "text",
    [
        "volumes: ['a_b:/a', 'a-b:/b']}}\nvolumes: {a_b: , a-b: }",
        "networks: [a_b]}}\nnetworks: {a_b: , a-b: }",
        "configs: [a_b, a-b]}}\nconfigs: {a_b: {content: x}, a-b: {content: y}}",
    ],
)
def test_names_that_collide_are_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ComposeError, match="would both be"):
        converted(tmp_path, f"services: {{web: {{image: a, {text}")


def test_mounted_files_keep_their_x_bit_and_their_privacy(tmp_path: Path) -> None:
    for name, mode in (("start.sh", 0o755), ("key.pem", 0o600)):
        (tmp_path / name).write_text("x")
        (tmp_path / name).chmod(mode)
    project = converted(tmp_path, "services: {web: {image: a, volumes: ['./start.sh:/a:ro', './key.pem:/b']}}")
    script, key = specs(project, "Deployment")["web"]["template"]["spec"]["volumes"]
    assert script["configMap"]["items"][0]["mode"] == 0o755
    assert key["secret"]["items"][0]["mode"] == 0o644
    assert "add --mount ./key.pem=data" in notes(project)[0]


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("A=^a+$", "^a+$"),
        ('A="pa\\$word"', "pa$word"),
        ("A='a\\\\b'", "a\\\\b"),
        ("A: 1", "1"),
        ("A=pg://${HOST}/${COMPOSE_PROJECT_NAME}", "pg://db/shop"),
        ("A=${UNSET:-{x}y}", "{x}y"),
    ],
)
def test_env_file_syntax(tmp_path: Path, written: str, value: str) -> None:
    (tmp_path / "first.env").write_text("HOST=db\n")
    (tmp_path / "second.env").write_text(f"{written}\n")
    assert service(tmp_path, "env_file: [first.env, second.env]")[1]["env"][1] == {"name": "A", "value": value}


def test_the_last_attempt_of_a_job_runs_to_its_end(tmp_path: Path) -> None:
    text = "services: {limited: {image: a, restart: 'on-failure:1'}, endless: {image: a, restart: on-failure}}"
    jobs = specs(converted(tmp_path, text, ConvertOptions()), "Job")
    assert jobs["limited"]["backoffLimit"] == 1
    assert jobs["limited"]["template"]["spec"]["restartPolicy"] == "Never"
    assert jobs["endless"]["template"]["spec"]["restartPolicy"] == "OnFailure"


@pytest.mark.parametrize("text", ["network_mode: host", "ports: [{target: 80, published: 8080, mode: host}]"])
@pytest.mark.parametrize(
    ("deploy", "strategy"),
    [
        ("{}", {"type": "Recreate"}),
        ("{update_config: {order: stop-first}}", {"type": "Recreate"}),
        ("{replicas: 3}", {"maxSurge": 0, "maxUnavailable": 1}),
        ("{update_config: {order: start-first}}", {"maxSurge": 1, "maxUnavailable": 0}),
    ],
)
def test_old_pod_frees_its_host_ports_for_the_new_pod(
    tmp_path: Path, text: str, deploy: str, strategy: dict[str, Any]
) -> None:
    project = converted(tmp_path, f"services: {{web: {{image: a, {text}, deploy: {deploy}}}}}")
    actual = specs(project, "Deployment")["web"]["strategy"]
    assert actual.get("rollingUpdate", actual) == strategy


def test_old_pod_frees_its_node_with_max_replicas_per_node(tmp_path: Path) -> None:
    text = "services: {web: {image: a, deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}}}"
    assert specs(converted(tmp_path, text), "Deployment")["web"]["strategy"]["rollingUpdate"]["maxSurge"] == 0


def test_volumes_from_passes_on_inherited_volumes_and_mounted_configs(tmp_path: Path) -> None:
    (tmp_path / "app.conf").write_text("setting")
    text = """
    services:
      first: {image: a, volumes: ['data:/data'], configs: [mounted, copied]}
      second: {image: a, volumes_from: [first]}
      third: {image: a, volumes_from: ['second:ro']}
    volumes: {data: }
    configs: {mounted: {file: app.conf}, copied: {content: text}}
    """
    [third] = specs(converted(tmp_path, text), "Deployment")["third"]["template"]["spec"]["containers"]
    assert {m["mountPath"]: m["readOnly"] for m in third["volumeMounts"]} == {"/data": True, "/mounted": True}
    with pytest.raises(ComposeError, match="wait for each other"):
        converted(tmp_path, text.replace("first: {", "first: {volumes_from: [third], "))
