"""Scenarios of what containers get and how they are watched, on virtual time."""

from __future__ import annotations

import asyncio
import base64
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from kybern.api import resources
from node.agent.prober.prober import NetworkProber
from node.agent.state.restarts import spec_hash
from node.health import pods as pod_checks
from node.runtime.interface import Container, ContainerRuntimeError, ExecResult
from node.volumes.interface import VolumeError, run_inline
from node.volumes.manager import VolumeManager
from tests.unit.node.agent.bench import Bench, container, pod, scenario


def test_image_pull_errors_and_backoff(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.runtime.fail_pull("bad:1")
        node.pod("bad", containers=[container(image="bad:1")])
        node.pod("never", containers=[container(image="other:1", imagePullPolicy="Never")])
        node.pod("wrong", containers=[container(image="NOT AN IMAGE")])

        def reason(name: str) -> str:
            return str(node.entry(name).get("state", {}).get("waiting", {}).get("reason"))

        await node.until(lambda: reason("bad") == "ErrImagePull")
        assert await node.until(lambda: reason("bad") == "ImagePullBackOff") < 2
        assert reason("never") == "ErrImageNeverPull"
        assert reason("wrong") == "InvalidImageName"
        node.runtime.fail_pull("bad:1", heal=True)
        await node.running("bad")
        assert node.reasons("bad")[:4] == ["Pulling", "Failed", "BackOff", "Pulled"]
        pulls = [about for name, about in node.runtime.calls if name == "pull_image"]
        assert pulls == ["bad:1", "bad:1"]

    scenario(tmp_path, steps)


def test_image_pull_is_shared_and_honors_pull_policy_always(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime._pull_seconds = 2.0
        node.start()
        for number in range(4):
            node.pod(f"p{number}")
        await node.running(*(f"p{number}" for number in range(4)))
        pulls = [about for name, about in node.runtime.calls if name == "pull_image"]
        assert pulls == ["busybox:1"]
        node.pod("always", containers=[container(imagePullPolicy="Always")])
        await node.running("always")
        pulls = [about for name, about in node.runtime.calls if name == "pull_image"]
        assert len(pulls) == 2

    scenario(tmp_path, steps)


def test_pull_secrets_are_used(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        logins: list[Any] = []
        pull = node.runtime.pull_image

        async def watched(reference: str, auth: Any = None) -> Any:
            logins.append(auth)
            return await pull(reference, auth)

        node.runtime.pull_image = watched  # type: ignore[method-assign]
        config = {"auths": {"reg.example:5000": {"auth": base64.b64encode(b"me:secret").decode()}}}
        data = {".dockerconfigjson": base64.b64encode(msgspec.json.encode(config)).decode()}
        metadata = {"name": "login", "namespace": "default"}
        secret = {"metadata": metadata, "type": "kubernetes.io/dockerconfigjson", "data": data}
        node.client.put(resources.SECRETS, secret)
        node.start()
        node.pod("p", containers=[container(image="reg.example:5000/app:1")], imagePullSecrets=[{"name": "login"}])
        await node.running("p")
        assert logins == [{"username": "me", "password": "secret"}]

    scenario(tmp_path, steps)


def test_deleting_a_pod_gives_up_its_pull(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime._pull_seconds = 3600.0
        node.start()
        node.pod("p")
        await asyncio.sleep(5)
        await node.client.delete(resources.PODS, "p", "default")
        assert await node.until(lambda: not node.exists("p")) < 1
        await asyncio.sleep(1)
        assert not await node.runtime.sandboxes()

    scenario(tmp_path, steps)


def test_probes_decide_about_readiness_and_restarts(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        tcp = {"tcpSocket": {"port": 80}, "periodSeconds": 2, "failureThreshold": 3}
        node.prober.bad.add("main")
        node.start()
        node.pod("p", containers=[container(readinessProbe=tcp)])
        await node.running("p")
        await asyncio.sleep(10)
        assert node.condition("p", "Ready")["status"] == "False"
        assert "Unhealthy" in node.reasons("p")
        node.prober.bad.clear()
        assert await node.until(lambda: node.condition("p", "Ready")["status"] == "True") <= 2.5
        node.prober.bad.add("main")
        assert 3.9 <= await node.until(lambda: node.condition("p", "Ready")["status"] == "False") <= 6.5
        assert node.entry("p")["restartCount"] == 0

    scenario(tmp_path, steps)


def test_runtime_outage_fails_no_probe(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.prober = cast(Any, NetworkProber(node.runtime))
        probe = {"exec": {"command": ["$(CHECK)"]}, "periodSeconds": 1}
        agent = node.start()
        node.pod("p", containers=[container(livenessProbe=probe, env=[{"name": "CHECK", "value": "true"}])])
        await node.running("p")
        node.runtime.lose()
        await asyncio.sleep(20)
        node.runtime.restore()
        await asyncio.sleep(60)
        assert node.entry("p")["restartCount"] == 0
        (probes,) = await agent.metrics.probes()
        assert {sample.labels["result"] for sample in probes.samples} == {"successful", "unknown"}

    scenario(tmp_path, steps)


def test_a_dead_container_is_restarted(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        tcp = {"tcpSocket": {"port": 80}, "periodSeconds": 1, "failureThreshold": 3, "initialDelaySeconds": 5}
        node.prober.bad.add("main")
        node.start()
        node.pod("p", containers=[container(livenessProbe=tcp)])
        await node.running("p")
        took = await node.until(lambda: node.entry("p")["restartCount"] == 1)
        assert 6.5 <= took <= 8.5
        assert node.entry("p")["lastState"]["terminated"]["exitCode"] == 143
        assert "Killing" in node.reasons("p")

    scenario(tmp_path, steps)


def test_a_startup_probe_holds_back_the_other_probes(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        startup = {"exec": {"command": ["startup"]}, "periodSeconds": 3, "failureThreshold": 10}
        other = {"tcpSocket": {"port": 80}, "periodSeconds": 1}
        node.prober.bad.add("main")
        node.start()
        node.pod("p", containers=[container(startupProbe=startup, livenessProbe=other, readinessProbe=other)])
        await node.running("p")
        await asyncio.sleep(20)
        assert not node.entry("p")["started"]
        assert len(node.prober.asked) == 7
        node.prober.bad.clear()
        await node.until(lambda: node.condition("p", "Ready")["status"] == "True")
        assert node.entry("p")["started"]

    scenario(tmp_path, steps)


def test_post_start_and_pre_stop_hooks_run(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        done: list[tuple[float, str]] = []

        def on_exec(_: Container, command: Any) -> ExecResult:
            done.append((asyncio.get_running_loop().time(), command[0]))
            return ExecResult(0, b"")

        node.runtime.on_exec = on_exec
        hooks = {"postStart": {"exec": {"command": ["hello"]}}, "preStop": {"sleep": {"seconds": 7}}}
        node.start()
        node.pod("p", containers=[container(lifecycle=hooks)])
        await node.running("p")
        assert [name for _, name in done] == ["hello"]
        await node.client.delete(resources.PODS, "p", "default")
        took = await node.until(lambda: not node.exists("p"))
        assert 7 <= took < 8

    scenario(tmp_path, steps)


def test_failed_lifecycle_hook_kills_the_container(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime.on_exec = lambda _, command: ExecResult(1, b"no")
        node.start()
        node.pod("p", containers=[container(lifecycle={"postStart": {"exec": {"command": ["x"]}}})])
        await node.until(lambda: node.entry("p").get("restartCount") == 1)
        assert "FailedPostStartHook" in node.reasons("p")

    scenario(tmp_path, steps)


def test_a_new_image_replaces_the_container(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        await node.client.patch(
            resources.PODS, "p", {"spec": {"containers": [container(image="busybox:2")]}}, "default"
        )
        await node.until(lambda: node.entry("p")["restartCount"] == 1)
        (only,) = await node.containers("p")
        assert only.image == "busybox:2"
        assert node.status("p")["observedGeneration"] == 2

    scenario(tmp_path, steps)


def test_container_config_reaches_the_runtime(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        secret = {"metadata": {"name": "s", "namespace": "default"}, "data": {"PASSWORD": "aHVudGVyMg=="}}
        node.client.put(resources.SECRETS, secret)
        config = {"metadata": {"name": "c", "namespace": "default"}, "data": {"colour": "blue"}}
        node.client.put(resources.CONFIG_MAPS, config)
        api = {"metadata": {"name": "kubernetes", "namespace": "default"}}
        api["spec"] = {"clusterIP": "10.96.0.1", "ports": [{"name": "https", "port": 443, "targetPort": 6443}]}  # type: ignore[dict-item]
        node.client.put(resources.SERVICES, api)
        node.start()
        container_spec = container(
            command=["run", "$(GREETING)", "$(UNKNOWN)", "$$(GREETING)"],
            workingDir="/srv",
            env=[
                {"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "LIMIT", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
                {"name": "GREETING", "value": "hello $(NAME)"},
                {"name": "COLOUR", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "colour"}}},
            ],
            envFrom=[{"secretRef": {"name": "s"}, "prefix": "DB_"}],
            resources={"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "250m", "memory": "64Mi"}},
            volumeMounts=[{"name": "config", "mountPath": "/etc/app", "readOnly": True}],
            securityContext={"runAsUser": 1000, "runAsGroup": 3000, "capabilities": {"drop": ["ALL"]}},
        )
        node.pod(
            "web",
            containers=[container_spec],
            volumes=[{"name": "config", "configMap": {"name": "c"}}],
            hostAliases=[{"ip": "10.1.2.3", "hostnames": ["db", "db.example"]}],
        )
        await node.running("web")
        (only,) = await node.containers("web")
        runtime_config = node.runtime.config(only.id)
        assert runtime_config.command == ("run", "hello web", "$(UNKNOWN)", "$(GREETING)")
        assert runtime_config.working_dir == "/srv"
        env = dict(runtime_config.env)
        assert (env["NAME"], env["IP"], env["LIMIT"]) == ("web", "10.244.0.2", "64")
        assert (env["GREETING"], env["COLOUR"], env["DB_PASSWORD"]) == ("hello web", "blue", "hunter2")
        assert (env["KUBERNETES_SERVICE_HOST"], env["KUBERNETES_SERVICE_PORT_HTTPS"]) == ("10.96.0.1", "443")
        assert (
            runtime_config.limits.cpu_shares,
            runtime_config.limits.cpu_quota_us,
            runtime_config.limits.memory_bytes,
        ) == (256, 50_000, 2**26)
        assert (runtime_config.security.user, runtime_config.security.drop_capabilities) == ("1000:3000", ("ALL",))
        mounts = {m.container_path: m for m in runtime_config.mounts}
        assert set(mounts) == {"/etc/app", "/etc/hosts", "/etc/resolv.conf", "/etc/hostname", "/dev/termination-log"}
        assert mounts["/etc/app"].read_only
        assert (mounts["/etc/app"].host_path / "colour").read_text() == "blue"
        resolv = mounts["/etc/resolv.conf"].host_path.read_text()
        assert resolv.startswith("search default.svc.cluster.local svc.cluster.local cluster.local")
        assert "nameserver 10.96.0.10\n" in resolv
        assert "options ndots:5\n" in resolv
        hosts = mounts["/etc/hosts"].host_path.read_text()
        assert "10.244.0.2\tweb\n" in hosts
        assert "10.1.2.3\tdb\tdb.example\n" in hosts
        assert node.status("web")["qosClass"] == "Burstable"

    scenario(tmp_path, steps)


def test_an_unknown_capability_is_reported_and_mount_paths_are_normalized(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        mounts = [{"name": "a", "mountPath": "/data"}, {"name": "b", "mountPath": "/data/"}]
        security = {"capabilities": {"drop": ["NET_RAWW"]}}
        spec = container(volumeMounts=mounts, securityContext=security, terminationMessagePath="message")
        node.pod("p", containers=[spec], volumes=[{"name": name, "emptyDir": {}} for name in "ab"])
        await node.running("p")
        await node.until(lambda: "UnknownCapability" in node.reasons("p"))
        (only,) = await node.containers("p")
        paths = [(m.container_path, m.host_path.name) for m in node.runtime.config(only.id).mounts]
        assert [entry for entry in paths if not entry[0].startswith("/etc/")] == [("/data", "b"), ("/message", "0")]

    scenario(tmp_path, steps)


def test_what_a_container_runs_without_is_a_finding_for_as_long_as_it_runs(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.client.put(resources.SECRETS, {"metadata": {"name": "s", "namespace": "default"}, "data": {"V": "/w=="}})
        security = {"capabilities": {"drop": ["NET_RAWW"]}}
        node.pod("p", containers=[container(securityContext=security, envFrom=[{"secretRef": {"name": "s"}}])])
        node.pod("plain")
        await node.running("p", "plain")
        await node.stop()
        agent = node.start()
        await asyncio.sleep(5)
        found = [f"{finding.reason} {finding.object}" for finding in await pod_checks.omitted(agent)]
        assert found == ["UnknownCapability pod/p", "VariableNotText pod/p"]
        await node.client.delete(resources.PODS, "p", "default")
        await node.until(lambda: not node.exists("p"), 60)
        assert await pod_checks.omitted(agent) == []

    scenario(tmp_path, steps)


def test_a_secret_s_bytes_that_a_variable_cannot_hold_are_reported(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        # The bytes 61 e9 ff 62, and the text "é".
        for name, value in (("binary", "Yen/Yg=="), ("text", "w6k=")):
            secret = {"metadata": {"name": name, "namespace": "default"}, "data": {"V": value}}
            node.client.put(resources.SECRETS, secret)
            node.pod(name, containers=[container(envFrom=[{"secretRef": {"name": name}}])])
            await node.until(lambda: "Started" in node.reasons(name))  # noqa: B023
        assert ["VariableNotText" in node.reasons(name) for name in ("binary", "text")] == [True, False]

    scenario(tmp_path, steps)


def test_a_missing_config_source_is_waited_for(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        env = [{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "late", "key": "k"}}}]
        node.pod("env", containers=[container(env=env)])
        node.pod("volume", volumes=[{"name": "v", "configMap": {"name": "late"}}])
        await node.until(
            lambda: node.entry("env").get("state", {}).get("waiting", {}).get("reason") == "CreateContainerConfigError"
        )
        await asyncio.sleep(5)
        assert "FailedMount" in node.reasons("volume")
        assert 'configmap "late" not found' in node.entry("volume")["state"]["waiting"]["message"]
        config = {"metadata": {"name": "late", "namespace": "default"}, "data": {"k": "v"}}
        node.client.put(resources.CONFIG_MAPS, config)
        await node.until(lambda: node.status("env")["phase"] == node.status("volume")["phase"] == "Running", 60)

    scenario(tmp_path, steps)


def test_files_of_volumes_follow_their_sources(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        config: dict[str, Any] = {"metadata": {"name": "c", "namespace": "default"}, "data": {"k": "old"}}
        node.client.put(resources.CONFIG_MAPS, config)
        node.start()
        labels = [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]
        volumes = [{"name": "c", "configMap": {"name": "c"}}, {"name": "d", "downwardAPI": {"items": labels}}]
        node.pod("p", volumes=volumes)
        await node.running("p")
        stored_pod = node.client.read(resources.PODS, "p", "default")
        assert stored_pod is not None
        root = tmp_path / "pods" / stored_pod["metadata"]["uid"] / "volumes"
        assert (root / "c" / "k").read_text() == "old"
        node.client.put(resources.CONFIG_MAPS, {**config, "data": {"k": "new"}})
        await node.client.patch(resources.PODS, "p", {"metadata": {"labels": {"a": "b"}}}, "default")
        await asyncio.sleep(1)
        assert (root / "d" / "labels").read_text() == 'a="b"'
        await asyncio.sleep(60)
        assert (root / "c" / "k").read_text() == "new"

    scenario(tmp_path, steps)


def test_termination_message(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("file", containers=[container(command=["sleep", "5"])], restartPolicy="Never")
        fallback = container(command=["sh", "-c", "echo it broke; exit 2"])
        fallback["terminationMessagePolicy"] = "FallbackToLogsOnError"
        node.pod("log", containers=[fallback], restartPolicy="Never")
        await node.running("file")
        (only,) = await node.containers("file")
        mounts = {m.container_path: m.host_path for m in node.runtime.config(only.id).mounts}
        mounts["/dev/termination-log"].write_text("done with it")
        await node.until(lambda: node.status("file")["phase"] == "Succeeded")
        assert node.entry("file")["state"]["terminated"]["message"] == "done with it"
        await node.until(lambda: node.status("log")["phase"] == "Failed")
        assert node.entry("log")["state"]["terminated"]["message"] == "it broke\n"
        # An agent that restarts, when the file is gone with the pod's volumes, does not unsay it.
        await node.stop()
        node.start()
        await asyncio.sleep(20)
        assert node.entry("file")["state"]["terminated"]["message"] == "done with it"

    scenario(tmp_path, steps)


def test_externally_modified_pod_status_is_corrected(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        await asyncio.sleep(5)
        wrong = [{"type": "Ready", "status": "False"}, {"type": "example.com/x", "status": "True"}]
        await node.client.patch(resources.PODS, "p", {"status": {"conditions": wrong}}, "default", subresource="status")
        await node.until(lambda: node.condition("p", "Ready").get("status") == "True")

    scenario(tmp_path, steps)


def test_the_hash_follows_name_and_image_alone() -> None:
    from tests.unit.node.agent import facts

    one, two = (facts.pod(facts.container(env=[{"name": "A", "value": v}])).spec.containers[0] for v in "xy")
    other = facts.pod(facts.container(image="image:2")).spec.containers[0]
    assert spec_hash(one) == spec_hash(two) != spec_hash(other)


def test_pods_of_one_name_in_two_namespaces_are_two(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        other = pod("p")
        other["metadata"]["namespace"] = "other"
        node.client.put(resources.PODS, other)
        await node.running("p")
        await asyncio.sleep(5)
        assert sorted(c.pod.namespace for c in await node.containers()) == ["default", "other"]

    scenario(tmp_path, steps)


def test_image_volume(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        mount = {"name": "model", "mountPath": "/model"}
        volume = {"name": "model", "image": {"reference": "model:1", "pullPolicy": "IfNotPresent"}}
        node.pod("web", containers=[container(volumeMounts=[mount])], volumes=[volume])
        node.runtime.fail_pull("none:1")
        missing = {"name": "model", "image": {"reference": "none:1"}}
        node.pod("bad", volumes=[missing])
        await node.running("web")
        (web_container,) = await node.containers("web")
        (shown,) = [m for m in node.runtime.config(web_container.id).mounts if m.container_path == "/model"]
        assert shown.read_only
        assert (shown.host_path / "reference").read_text() == "model:1"
        await node.until(lambda: "ErrImagePull" in node.entry("bad")["state"]["waiting"].get("message", ""))
        # An agent that starts anew takes what is there.
        await node.stop()
        node.runtime.calls.clear()
        node.start()
        await asyncio.sleep(5)
        assert ("export_image", "model:1") not in node.runtime.calls

    scenario(tmp_path, steps)


def test_container_stopped_for_a_spec_change_restarts_despite_exit_code_0(tmp_path: Path) -> None:
    deaf = ["sh", "-c", "trap x TERM; httpd"]

    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(command=deaf)], restartPolicy="OnFailure")
        await node.running("p")
        (first,) = await node.containers("p")
        image = {"spec": {"containers": [container(command=deaf, image="busybox:2")]}}
        await node.client.patch(resources.PODS, "p", image, "default")
        await node.until(lambda: ("stop_container", first.id) in node.runtime.calls)
        # It ends while nobody looks; the next agent knows why.
        await node.stop()
        node.runtime.finish(first.id, 0)
        node.start()
        await node.until(lambda: node.entry("p")["restartCount"] == 1 and "running" in node.entry("p")["state"])
        (second,) = await node.containers("p")
        assert (second.image, node.status("p")["phase"]) == ("busybox:2", "Running")
        node.runtime.finish(second.id, 0)
        await node.until(lambda: node.status("p")["phase"] == "Succeeded")

    scenario(tmp_path, steps)


def test_a_failed_unmount_keeps_the_pod_and_backs_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tried: list[str] = []

    async def refuse(_: VolumeManager, uid: str) -> None:
        tried.append(uid)
        # Without a pause no time would pass here, and the test would not end.
        assert len(tried) < 50
        raise VolumeError("the driver does not answer")

    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await node.running("p")
        with monkeypatch.context() as broken:
            broken.setattr(VolumeManager, "tear_down", refuse)
            await node.client.delete(resources.PODS, "p", "default")
            await asyncio.sleep(60)
            assert node.exists("p")
            assert 4 <= len(tried) <= 8
            assert "FailedUnMount" in node.reasons("p")
        await node.until(lambda: not node.exists("p"), 60)

    scenario(tmp_path, steps)


def test_a_removal_that_keeps_failing_is_reported(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        for name, failures in (("once", 1), ("often", 3)):
            node.pod(name)
            await node.running(name)
            node.runtime.fail("remove_sandbox", ContainerRuntimeError("it is busy"), failures)
            await node.client.delete(resources.PODS, name, "default")
            await asyncio.sleep(30)
            assert not node.exists(name)
        assert ["FailedKillPod" in node.reasons(name) for name in ("once", "often")] == [False, True]

    scenario(tmp_path, steps)


def test_damaged_files_of_a_pod_are_written_again_in_place_and_its_own_edits_stay(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.client.put(resources.CONFIG_MAPS, {"metadata": {"namespace": "default", "name": "c"}, "data": {"k": "v"}})
        node.start()
        mounts = [{"name": "c", "mountPath": "/etc/app"}]
        node.pod(
            "web", containers=[container(volumeMounts=mounts)], volumes=[{"name": "c", "configMap": {"name": "c"}}]
        )
        await node.running("web")
        (folder,) = await run_inline(lambda: list(tmp_path.glob("**/pods/*/etc/..")))
        key, resolv, hosts = folder / "volumes/c/k", folder / "etc/resolv.conf", folder / "etc/hosts"
        edited = hosts.read_text() + "10.1.1.1 mine\n"
        hosts.write_text(edited)
        await asyncio.sleep(100)
        assert hosts.read_text() == edited
        for path in (key, resolv, hosts):
            written = path.read_text().removesuffix("10.1.1.1 mine\n"), path.stat().st_ino
            path.write_text("damaged")
            await asyncio.sleep(50)
            assert (path.read_text(), path.stat().st_ino) == written
        key.resolve().unlink()
        await node.until(key.exists, 50)

    scenario(tmp_path, steps)
