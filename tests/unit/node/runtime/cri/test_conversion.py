"""Between the agent's words and the CRI's."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kybern.pb.cri import runtime_pb2 as pb
from node.runtime.cri import config as cri_config
from node.runtime.cri import convert, setup
from node.runtime.cri.streams import exit_code
from node.runtime.interface import (
    ContainerConfig,
    ContainerResources,
    ContainerRuntimeError,
    ContainerSecurityContext,
    ContainerState,
    Mount,
    PodIdentity,
    SandboxConfig,
)
from node.runtime.rpc.client import CriClient

POD = PodIdentity("shop", "web", "uid-1")
LOGS = Path("/var/log/pods")


def listed(config: pb.PodSandboxConfig) -> pb.PodSandbox:
    return pb.PodSandbox(id="s1", metadata=config.metadata, labels=config.labels, created_at=1_000_000_000)


def test_sandbox_round_trip() -> None:
    config = SandboxConfig(POD, attempt=2, hostname="web", share_process_namespace=True, sysctls={"a.b": "1"})
    cri_sandbox = cri_config.sandbox_config(config, "/kybern", LOGS)
    assert cri_sandbox.log_directory == "/var/log/pods/shop_web_uid-1"
    assert (cri_sandbox.hostname, dict(cri_sandbox.linux.sysctls)) == ("web", {"a.b": "1"})
    assert cri_sandbox.linux.security_context.namespace_options.pid == pb.POD
    seen = convert.sandbox(listed(cri_sandbox), (Path("/proc/7/ns/net"), ""))
    assert (seen.pod, seen.attempt, seen.ready) == (POD, 2, True)
    assert seen.created_at == datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)
    # What containers are told later is what the sandbox was made with.
    shared, inside = convert.shares_of(cri_sandbox.labels), ContainerConfig("main", "app", hostname="web")
    again = cri_config.existing_sandbox_config(seen, shared, inside, "/kybern", LOGS)
    assert again.hostname == "web"
    assert again.linux.security_context.namespace_options == cri_sandbox.linux.security_context.namespace_options


def test_host_namespaces() -> None:
    config = SandboxConfig(POD, hostname="ignored", host_network=True, host_pid=True, host_ipc=True)
    cri_sandbox = cri_config.sandbox_config(config, "", LOGS)
    assert cri_sandbox.hostname == ""
    assert cri_sandbox.linux.security_context.namespace_options == pb.NamespaceOption(
        network=pb.NODE, pid=pb.NODE, ipc=pb.NODE
    )


def container(**fields: object) -> pb.ContainerConfig:
    sandbox = convert.sandbox(listed(cri_config.sandbox_config(SandboxConfig(POD), "", LOGS)), None)
    config = replace(ContainerConfig("main", "busybox"), **fields)  # type: ignore[arg-type]
    return cri_config.container_config(sandbox, frozenset(), config)


def test_container_round_trip() -> None:
    cri_container = container(attempt=3, labels={"kybern.io/hash": "abc", "kybern.io/kind": "mine"}, env=[("A", "ä")])
    assert cri_container.image.image == "docker.io/library/busybox:latest"
    assert cri_container.log_path == "main/3.log"
    assert cri_container.envs[0].value == "ä".encode()
    status = pb.ContainerStatus(
        id="c1",
        metadata=cri_container.metadata,
        labels=cri_container.labels,
        state=pb.CONTAINER_EXITED,
        started_at=5_000,
        finished_at=4_000,
        exit_code=137,
        reason="OOMKilled",
        log_path="/var/log/pods/x/main/3.log",
    )
    seen = convert.container(status, "s1", "sha256:1")
    assert (seen.pod, seen.name, seen.attempt, seen.image) == (POD, "main", 3, "busybox")
    assert (seen.state, seen.reason, seen.exit_code) == (ContainerState.EXITED, "OOMKilled", 137)
    assert seen.labels == {"kybern.io/hash": "abc"}
    assert seen.started_at == seen.finished_at


@pytest.mark.parametrize(
    ("code", "reason", "shown"),
    [(0, "OOMKilled", "Completed"), (0, "", "Completed"), (2, "", "Error"), (128, "StartError", "StartError")],
)
def test_container_termination_reason(code: int, reason: str, shown: str) -> None:
    status = pb.ContainerStatus(state=pb.CONTAINER_EXITED, exit_code=code, reason=reason)
    assert convert.container(status, "", "").reason == shown


def test_security_context() -> None:
    rights = container(
        security=ContainerSecurityContext(
            user="1000:2000",
            supplemental_groups=(3,),
            allow_privilege_escalation=False,
            add_capabilities=("CAP_NET_ADMIN",),
            drop_capabilities=("all",),
            seccomp="/profiles/a.json",
            apparmor="unconfined",
            selinux={"level": "s0"},
        )
    ).linux.security_context
    assert (rights.run_as_user.value, rights.run_as_group.value) == (1000, 2000)
    assert rights.no_new_privs
    assert list(rights.capabilities.add_capabilities) == ["NET_ADMIN"]
    assert list(rights.capabilities.drop_capabilities) == ["ALL"]
    assert rights.seccomp.localhost_ref == "/profiles/a.json"
    assert rights.apparmor.profile_type == pb.SecurityProfile.Unconfined
    assert rights.selinux_options.level == "s0"
    assert "/proc/kcore" in rights.masked_paths
    all_of_them = container(security=ContainerSecurityContext(user="web", privileged=True)).linux.security_context
    assert all_of_them.run_as_username == "web"
    assert not all_of_them.HasField("run_as_user")
    assert not all_of_them.HasField("seccomp")
    assert not all_of_them.masked_paths


def test_mounts_and_limits() -> None:
    mounts = [Mount(Path("/a"), "/b", read_only=True, recursive=True), Mount(Path("/c"), "/d", propagation="rshared")]
    cri_container = container(mounts=mounts, limits=ContainerResources(cpu_shares=5, cpu_period_us=7, memory_bytes=9))
    assert cri_container.mounts[0].recursive_read_only
    assert cri_container.mounts[1].propagation == pb.PROPAGATION_BIDIRECTIONAL
    assert cri_container.linux.resources == pb.LinuxContainerResources(cpu_shares=5, memory_limit_in_bytes=9)
    assert cri_config.update_resources(ContainerResources()).memory_limit_in_bytes == -1


def test_network_namespaces_with_and_without_a_process() -> None:
    assert convert.network_namespace({"info": json.dumps({"pid": 7})}) == Path("/proc/7/ns/net")
    spec = {"linux": {"namespaces": [{"type": "ipc"}, {"type": "network", "path": "/run/netns/a"}]}}
    assert convert.network_namespace({"info": json.dumps({"runtimeSpec": spec})}) == Path("/run/netns/a")
    assert convert.network_namespace({"info": "no document"}) is None


def test_settings_of_several_runtimes(tmp_path: Path) -> None:
    containerd = {
        "sandboxImage": "registry.k8s.io/pause:3.6",
        "cni": {"binDir": str(tmp_path / "bin"), "confDir": str(tmp_path / "net.d")},
        "containerd": {"defaultRuntimeName": "runc", "runtimes": {"runc": {"options": {"SystemdCgroup": True}}}},
    }
    settings = setup.settings_of(containerd, "containerd")
    assert (settings.sandbox_image, settings.systemd_cgroups) == ("registry.k8s.io/pause:3.6", True)
    assert setup.prepare_network(settings) is None
    written = sorted(path.name for path in tmp_path.rglob("*") if path.is_file())
    assert written == ["01-kybern.conflist", "kybern", "loopback"]
    # Another one takes over, and ours does not hide it.
    (tmp_path / "net.d/10-other.conflist").write_text("{}")
    (tmp_path / "net.d/README").write_text("no configuration")
    assert setup.prepare_network(settings) == tmp_path / "net.d/10-other.conflist"
    assert not (tmp_path / "net.d/01-kybern.conflist").exists()
    crio = setup.settings_of({"sandboxImage": "pause"}, "cri-o")
    assert (crio.cni_configurations, crio.systemd_cgroups) == (Path("/etc/cni/net.d"), True)


def test_multus_comes_before_our_cni_configuration_and_can_delegate_to_it(tmp_path: Path) -> None:
    folder = tmp_path / "net.d"
    settings = setup.CriSettings("pause", folder, (tmp_path / "bin",))
    folder.mkdir()
    (folder / "00-kybern.conflist").write_text("{}")
    assert setup.prepare_network(settings) is None
    [ours] = folder.iterdir()
    multus = folder / "00-multus.conf"
    multus.write_text("{}")
    assert sorted(folder.iterdir()) == [multus, ours]
    # The agent restarts.
    assert setup.prepare_network(settings) == multus
    assert sorted(folder.iterdir()) == [multus, ours]
    # Multus delegates to the first file after its own, which ours must not hide either.
    other = folder / "10-other.conflist"
    other.write_text("{}")
    assert setup.prepare_network(settings) == multus
    assert sorted(folder.iterdir()) == [multus, other]


@pytest.mark.parametrize(
    ("name", "network"),
    [
        ("87-podman-bridge.conflist", {"name": "podman", "plugins": [{"type": "bridge", "bridge": "cni-podman0"}]}),
        ("nerdctl-bridge.conflist", {"name": "bridge", "nerdctlID": "17f2", "plugins": [{"type": "bridge"}]}),
    ],
)
def test_the_network_of_another_container_tool_does_not_wire_pods(tmp_path: Path, name: str, network: object) -> None:
    folder = tmp_path / "net.d"
    folder.mkdir()
    (folder / name).write_text(json.dumps(network))
    assert setup.prepare_network(setup.CriSettings("pause", folder, (tmp_path / "bin",))) is None
    assert sorted(file.name for file in folder.iterdir()) == [setup.CONFIGURATION, name]


def test_recursive_mounts_are_for_runtimes_that_say_so() -> None:
    able = pb.RuntimeHandlerFeatures(recursive_read_only_mounts=True)
    other = pb.RuntimeHandler(name="other", features=able)
    assert not convert.recursive_read_only(pb.StatusResponse(runtime_handlers=[other, pb.RuntimeHandler()]))
    assert convert.recursive_read_only(pb.StatusResponse(runtime_handlers=[pb.RuntimeHandler(features=able)]))


def test_exec_exit_codes() -> None:
    assert exit_code(b'{"status":"Success"}') == 0
    causes = {"status": "Failure", "details": {"causes": [{"reason": "ExitCode", "message": "9"}]}}
    assert exit_code(json.dumps(causes).encode()) == 9
    with pytest.raises(ContainerRuntimeError, match="no such file"):
        exit_code(b'{"status":"Failure","message":"no such file"}')
    with pytest.raises(ContainerRuntimeError, match="nonsense"):
        exit_code(b"nonsense")


@pytest.mark.parametrize("endpoint", ["tcp://127.0.0.1:1", "/run/containerd.sock", "unix://relative"])
async def test_an_endpoint_that_is_no_socket(endpoint: str) -> None:
    with pytest.raises(ContainerRuntimeError, match=r"runtime\.endpoint"):
        CriClient(endpoint)


async def test_missing_cri_socket(tmp_path: Path) -> None:
    client = CriClient(f"unix://{tmp_path}/none")
    with pytest.raises(ContainerRuntimeError, match="no such socket") as missing:
        await client.call(client.runtime.Version, pb.VersionRequest(), seconds=5)
    assert missing.value.unavailable
    await client.close()


def test_advice_of_a_runtime_does_not_make_it_unready() -> None:
    answer = pb.StatusResponse()
    answer.status.conditions.add(type="ContainerdHasNoDeprecationWarnings", status=False)
    assert convert.unmet_condition(answer) is None
    network = answer.status.conditions.add(type="NetworkReady", status=False)
    assert convert.unmet_condition(answer) == network


_PULL = 'failed to pull image "r.example/pause:3": failed to pull and unpack image "r.example/pause:3": no such host'


@pytest.mark.parametrize(
    ("refusal", "image"),
    [
        (f'failed to get sandbox image "r.example/pause:3": {_PULL}', "r.example/pause:3"),
        (
            f'failed to start sandbox "0a1b": failed to get sandbox image "r.example/pause:3": {_PULL}',
            "r.example/pause:3",
        ),
        (_PULL, "r.example/pause:3"),
        (f"the container runtime has not answered in time: {_PULL}", "r.example/pause:3"),
        ('failed to setup network for sandbox "0a1b": no address', ""),
        (f'failed to setup network for sandbox "0a1b": plugin type="bandwidth" failed: {_PULL}', ""),
    ],
    ids=["1.6", "2.0 to 2.2", "2.3", "a slow registry", "another cause", "quoted further on"],
)
def test_the_missing_sandbox_image_in_the_words_of_each_containerd(refusal: str, image: str) -> None:
    assert convert.missing_sandbox_image(refusal) == image


def test_the_group_of_an_images_user() -> None:
    info = {"info": json.dumps({"imageSpec": {"config": {"User": "app:staff"}}})}
    assert convert.image(pb.Image(username="app"), info).user == "app:staff"
    assert convert.image(pb.Image(username="app"), {}).user == "app"
    context = container(security=ContainerSecurityContext(user="7:staff")).linux.security_context
    assert (context.run_as_username, context.HasField("run_as_user")) == ("7:staff", False)
