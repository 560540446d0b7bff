"""The findings of a cluster with the real API server and controllers, on virtual time."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from datetime import timedelta

import pytest

from kybern import pki, reasons
from kybern.api import resources
from kybern.api.kinds.apps import DAEMON_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.types.acme import AcmeTable, Attempts
from kybern.api.types.base import Object, decode
from kybern.api.types.ingresses import SERVING
from kybern.client.interface import Propagation
from kybern.clock import LoopClock, rfc3339, run_virtual
from kybern.config.models import Acme
from kybern.explain.control_plane import ControlPlane
from kybern.findings import Finding, Next, Ref, Severity
from kybern.struct import replace
from master.auth import users
from master.auth.service_account_tokens import BoundObject, TokenSigner, TokenSubject
from master.controllers.network.acme import schedule
from master.health import agents, examination, objects
from master.health.monitor import HealthMonitor
from master.interface import User
from tests.integration.control.findings import TENANT, WEB, Checked, checked, job_spec, service
from tests.integration.control.served import SIGNING_KEY, serving
from tests.unit.master.cluster import NAMESPACE, deployment, image_patch
from tests.virtual_time import virtual


@virtual
async def test_rollouts_jobs_drains_and_scaling_are_no_findings():
    async with checked() as cluster:
        client = cluster.client
        await cluster.deploy()
        await client.create(resources.SERVICES, service("web", "web"), NAMESPACE)
        cron = {"schedule": "* * * * *", "jobTemplate": {"spec": job_spec("ends")}}
        await client.create(CRON_JOBS, {"metadata": {"name": "tick"}, "spec": cron}, NAMESPACE)
        seen = await cluster.watch(24)
        await client.patch(resources.DEPLOYMENTS, "web", image_patch("v2"), NAMESPACE)
        seen |= await cluster.watch(24)
        await client.patch(resources.NODES, "n1", {"spec": {"unschedulable": True}})
        for pod in cluster.world.pods(app="web"):
            await client.delete(resources.PODS, pod["metadata"]["name"], NAMESPACE)
        seen |= await cluster.watch(24)
        await client.patch(resources.DEPLOYMENTS, "web", {"spec": {"replicas": 0, "paused": True}}, NAMESPACE)
        seen |= await cluster.watch(60)
        assert seen == {()}


@virtual
async def test_a_failing_workload_is_one_finding_that_outlives_its_pods_and_ends_with_its_cause():
    async with checked() as cluster:
        await cluster.deploy(image="absent")
        await cluster.client.create(resources.SERVICES, service("web", "web"), NAMESPACE)
        await asyncio.sleep(25)
        (finding,) = await cluster.monitor.findings()
        assert (finding.key, finding.affected) == (("ImageMissing", WEB), (Ref("Service", "web", NAMESPACE),))
        assert (await cluster.monitor.output(finding))[0].startswith("the log of web-")
        for pod in cluster.world.pods(app="web"):
            await cluster.client.delete(resources.PODS, pod["metadata"]["name"], NAMESPACE)
        assert await cluster.watch(32) == {("ImageMissing deployment/web",)}
        await cluster.client.patch(resources.DEPLOYMENTS, "web", image_patch("v1"), NAMESPACE)
        await asyncio.sleep(20)
        assert await cluster.found() == []


@virtual
async def test_what_several_workloads_lack_is_one_finding():
    async with checked() as cluster:
        for name in ("web", "api"):
            await cluster.deploy(name, 1, "locked")
        await asyncio.sleep(5)
        quota = {"metadata": {"name": "small"}, "spec": {"hard": {"pods": "2"}}}
        await cluster.client.create(RESOURCE_QUOTAS, quota, NAMESPACE)
        await asyncio.sleep(2)
        for name in ("third", "fourth"):
            await cluster.deploy(name, 1)
        await asyncio.sleep(25)
        assert {
            (f.reason, f.object, frozenset(r.name for r in f.affected)) for f in await cluster.monitor.findings()
        } == {
            ("SecretMissing", Ref("Secret", "login", NAMESPACE), frozenset({"web", "api"})),
            ("QuotaExceeded", Ref("ResourceQuota", "small", NAMESPACE), frozenset({"third", "fourth"})),
        }


@virtual
async def test_a_crash_loop_counts_while_it_lasts_and_a_reboot_does_not():
    async with checked() as cluster:
        await cluster.deploy(replicas=1)
        await asyncio.sleep(5)
        name, now = cluster.world.pods(app="web")[0]["metadata"]["name"], cluster.world.clock.now

        async def restart(count: int, lasted: int) -> None:
            ended = {
                "exitCode": 1,
                "startedAt": rfc3339(now() - timedelta(seconds=lasted)),
                "finishedAt": rfc3339(now()),
            }
            status = cluster.world.pods(app="web")[0]["status"]["containerStatuses"][0] | {
                "restartCount": count,
                "lastState": {"terminated": ended},
                "state": {"running": {"startedAt": rfc3339(now())}},
            }
            patch = {"status": {"containerStatuses": [status]}}
            await cluster.client.patch(resources.PODS, name, patch, NAMESPACE, subresource="status")

        await restart(4, lasted=86_400)
        assert await cluster.watch(8) == {()}
        await restart(5, lasted=20)
        assert await cluster.watch(20) == {("Crashes deployment/web",)}
        assert "a secret" not in str(await cluster.monitor.findings())
        await asyncio.sleep(15)
        assert await cluster.found() == []


@virtual
async def test_a_cron_job_fails_until_a_run_succeeds():
    async with checked() as cluster:
        cron = {"schedule": "* * * * *", "jobTemplate": {"spec": job_spec("dies")}}
        await cluster.client.create(CRON_JOBS, {"metadata": {"name": "tick"}, "spec": cron}, NAMESPACE)
        await cluster.world.until(lambda: any(job["status"].get("conditions") for job in cluster.client.all(JOBS)))
        (found,) = await cluster.watch(80)
        assert [line.split()[1] for line in found] == ["cronjob/tick"]
        # The next failed run deletes the pod.
        assert (await cluster.monitor.findings())[0].next.command.startswith("kybern logs cronjob/tick ")
        await cluster.client.patch(CRON_JOBS, "tick", {"spec": {"jobTemplate": {"spec": job_spec("ends")}}}, NAMESPACE)
        await asyncio.sleep(70)
        assert await cluster.found() == []


@virtual
async def test_a_lost_machine_is_one_finding_and_a_tenant_learns_only_that_it_is_affected():
    async with checked() as cluster:
        await cluster.let_tenant_view()
        pinned = deployment(replicas=2)
        pinned["spec"]["template"]["spec"]["nodeSelector"] = {"kubernetes.io/hostname": "n1"}
        await cluster.client.create(resources.DEPLOYMENTS, pinned, NAMESPACE)
        await cluster.deploy("other", 1, "absent", "kube-public")
        address = {"status": {"addresses": [{"type": "InternalIP", "address": "198.51.100.7"}]}}
        await cluster.client.patch(resources.NODES, "n1", address, subresource="status")
        await cluster.client.patch(resources.NODES, "n1", {"spec": {"unschedulable": False}})
        await asyncio.sleep(5)
        cluster.world.agents.down.add("n1")
        await asyncio.sleep(90)
        lost = [finding for finding in await cluster.monitor.findings() if finding.reason != "ImageMissing"]
        assert [(finding.key, WEB in finding.affected) for finding in lost] == [(("NodeLost", Ref("Node", "n1")), True)]

        report = await cluster.monitor.report(TENANT)
        assert ([finding.key for finding in report.findings], report.complete) == ([("NodeLost", WEB)], False)
        assert "which you may not see" in report.findings[0].cause
        assert (await cluster.monitor.report(User("nobody"))).findings == ()

        cluster.plane = ControlPlane({"m1": None}, {}, hosts={"m1": "198.51.100.7"})
        await asyncio.sleep(4)
        (machine,) = [finding for finding in await cluster.monitor.findings() if finding.reason != "ImageMissing"]
        assert machine.reason == "MasterDown"
        assert {Ref("Node", "n1"), WEB} <= set(machine.affected)


@virtual
async def test_an_ingress_behind_a_firewall_is_a_finding_that_its_tenant_sees():
    async with checked() as cluster:
        client, shop = cluster.client, Ref("Ingress", "shop", NAMESPACE)
        await cluster.let_tenant_view()
        await cluster.deploy()
        await client.create(resources.SERVICES, service("web", "web"), NAMESPACE)
        await client.patch(resources.NODES, "n1", {"metadata": {"labels": {SERVING: "true"}}})
        address = {"status": {"addresses": [{"type": "InternalIP", "address": "198.51.100.7"}]}}
        await client.patch(resources.NODES, "n1", address, subresource="status")
        spec = {"ingressClassName": "kybern", "defaultBackend": {"service": {"name": "web", "port": {"number": 8080}}}}
        await client.create(resources.INGRESSES, {"metadata": {"name": "shop"}, "spec": spec}, NAMESPACE)
        closed = Finding(
            reasons.INGRESS_PORT_CLOSED,
            "ufw closes a port.",
            Next("Open it"),
            severity=Severity.WARNING,
            details=("80",),
        )
        for published, state, seen in (([closed], "Broken", [(closed.reason, shop)]), ([], "Fine", [])):
            await cluster.publish("n1", *published)
            await cluster.watch(28)
            told = await cluster.why(resources.INGRESSES, "shop", TENANT)
            report = await cluster.monitor.report(TENANT)
            assert (told.state, [finding.key for finding in report.findings]) == (state, seen)
            assert "ufw" not in f"{told} {report}"


@virtual
async def test_what_a_node_reports_is_in_the_findings_and_in_why():
    async with checked() as cluster:
        await cluster.let_tenant_view()
        await cluster.deploy(replicas=1)
        await asyncio.sleep(5)
        (pod,) = cluster.world.pods(app="web")
        node, step = pod["spec"]["nodeName"], Next("Look")
        assert (await cluster.why(resources.DEPLOYMENTS, "web", TENANT)).summary.startswith("deployment/web is healthy")

        stale = Finding(reasons.VOLUME_STALE, "It is old.", step, Ref("Pod", pod["metadata"]["name"], NAMESPACE))
        expiring = Finding(reasons.CERTIFICATE_EXPIRING, "It expires.", step, severity=Severity.WARNING)
        await cluster.publish(node, expiring)
        assert "needs attention" in (await cluster.why(resources.NODES, node)).summary
        assert (await cluster.why(resources.DEPLOYMENTS, "web", TENANT)).finding is None

        await cluster.publish(node, stale, Finding(reasons.CLUSTER_DNS_DOWN, "Port 53 is taken.", step))
        assert await cluster.found() == [f"ClusterDnsDown node/{node}", "VolumeStale deployment/web"]
        for user in (users.APISERVER, TENANT):
            explanation = await cluster.why(resources.DEPLOYMENTS, "web", user)
            assert explanation.state == "Broken"
            assert {f.reason for f in (explanation.finding, *explanation.others) if f} == {
                "ClusterDnsDown",
                "VolumeStale",
            }
            assert ("Port 53" in str(explanation)) == (user is not TENANT)


@pytest.mark.parametrize(("days", "reason"), [(-5, "CertificateExpired"), (3, "CertificateExpiring"), (60, "")])
@pytest.mark.parametrize("of_issuer", [False, True])
def test_the_certificate_of_an_ingress(days, reason, of_issuer):
    async def scenario():
        async with serving() as world:
            cluster, issued = Checked(world), world.clock.now() - timedelta(days=90)
            lifetime = timedelta(days=90 + days)
            pair = pki.issue(pki.new_ca("ca", issued), pki.Identity("shop"), issued, lifetime=lifetime)
            # Only the dates count, so any certificate can stand for an issuer.
            lasting = pki.new_ca("other", issued).cert_pem
            chain = lasting + pair.cert_pem if of_issuer else pair.cert_pem + lasting
            secret = {"metadata": {"name": "shop"}, "data": {"tls.crt": b64encode(chain).decode()}}
            await world.client.create(resources.SECRETS, secret, NAMESPACE)
            await world.client.create(
                resources.SERVICES,
                {
                    "metadata": {"name": "s"},
                    "spec": {"type": "ExternalName", "externalName": "example.org", "ports": [{"port": 80}]},
                },
                NAMESPACE,
            )
            ours = {"metadata": {"name": "other"}, "spec": {"controller": "example.org/other"}}
            await world.client.create(resources.INGRESS_CLASSES, ours)
            backend = {"service": {"name": "s", "port": {"number": 80}}}
            spec = {"ingressClassName": "other", "defaultBackend": backend, "tls": [{"secretName": "shop"}]}
            for name in ("one", "two"):
                await world.client.create(resources.INGRESSES, {"metadata": {"name": name}, "spec": spec}, NAMESPACE)
            await asyncio.sleep(25)
            assert await cluster.found() == ([f"{reason} secret/shop"] if reason else [])
            finding = (await cluster.why(resources.INGRESSES, "one")).finding
            assert (finding.reason if finding else "") == reason
            assert finding is None or ("in its chain" in finding.cause) == of_issuer

    run_virtual(scenario())


@virtual
async def test_a_service_whose_daemonset_selects_no_node():
    async with checked() as cluster:
        pod = {"nodeSelector": {"role": "edge"}, "containers": [{"name": "c", "image": "web:1"}]}
        template = {"metadata": {"labels": {"app": "edge"}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"app": "edge"}}, "template": template}
        await cluster.client.create(DAEMON_SETS, {"metadata": {"name": "edge"}, "spec": spec}, NAMESPACE)
        await asyncio.sleep(25)
        assert await cluster.found() == []
        await cluster.client.create(resources.SERVICES, service("edge", "edge"), NAMESPACE)
        await asyncio.sleep(25)
        assert await cluster.found() == ["NodeSelectorMatchesNone service/edge"]


@virtual
async def test_what_only_nodes_can_tell():
    async with checked() as cluster:
        await cluster.deploy(replicas=1)
        for document in (service("right", "web"), service("wrong", "web", 81), service("typo", "wbe")):
            await cluster.client.create(resources.SERVICES, document, NAMESPACE)
        cluster.node_settings = {"event_ttl": 1}
        for name, version in (("n1", "0.1.0.gabc"), ("n2", "0.2.0.gdef")):
            info = {"status": {"nodeInfo": {"kubeletVersion": f"v1.37.0+kybern.{version}"}}}
            await cluster.client.patch(resources.NODES, name, info, subresource="status")
        await asyncio.sleep(55)
        assert await cluster.found() == [
            "VersionSkew cluster/cluster",
            "SettingsDiffer node/n1",
            "SettingsDiffer node/n2",
            "SelectorMatchesNone service/typo",
            "PortNotListened service/wrong",
        ]


@virtual
async def test_what_cannot_be_checked_is_unknown_and_hides_nothing_else(monkeypatch):
    examine = examination.examine

    def failing(world, subject):
        assert not subject.name.startswith("odd")
        return examine(world, subject)

    async def no_answer() -> ControlPlane:
        raise RuntimeError

    monkeypatch.setattr(examination, "examine", failing)
    async with checked() as cluster:
        await cluster.deploy(image="absent")
        await cluster.client.create(resources.SERVICES, service("odd", "odd"), NAMESPACE)
        await asyncio.sleep(25)
        cluster.monitor = HealthMonitor(cluster.world.server, no_answer)
        assert await cluster.found() == [
            "ImageMissing deployment/web",
            "NotChecked cluster/cluster",
            "NotChecked service/odd",
        ]
        explanation = await cluster.why(resources.NODES, "n1")
        assert explanation.state == "Unknown"
        assert (explanation.on_the_wire().state, explanation.on_the_wire().unknown) == ("Waiting", True)


@virtual
async def test_a_namespace_with_too_many_faults_does_not_hide_those_of_another(monkeypatch):
    async with checked() as cluster:
        for number in range(20):
            await cluster.client.create(resources.SERVICES, service(f"s{number}", "none"), NAMESPACE)
        await cluster.client.create(resources.SERVICES, service("z", "none"), "kube-public")
        await asyncio.sleep(25)
        # One subject for each check.
        monkeypatch.setattr(objects, "_BUDGET_NEW", -1)
        assert "NotChecked namespace/default" in await cluster.found()
        assert any("SelectorMatchesNone service/z" in found for found in await cluster.watch(16))


@virtual
async def test_times_from_the_future_stop_no_cron_job_and_no_rollout():
    async with checked() as cluster:
        client, later = cluster.client, cluster.world.clock.now() + timedelta(days=30)
        cron = {"schedule": "* * * * *", "jobTemplate": {"spec": job_spec("ends")}}
        await client.create(CRON_JOBS, {"metadata": {"name": "tick"}, "spec": cron}, NAMESPACE)
        status = {"status": {"lastScheduleTime": rfc3339(later)}}
        await client.patch(CRON_JOBS, "tick", status, NAMESPACE, subresource="status")
        await client.create(resources.DEPLOYMENTS, deployment(replicas=1, minReadySeconds=20), NAMESPACE)
        await asyncio.sleep(5)
        ready = {"status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": rfc3339(later)}]}}
        name = cluster.world.pods(app="web")[0]["metadata"]["name"]
        await client.patch(resources.PODS, name, ready, NAMESPACE, subresource="status")
        await cluster.world.until(lambda: cluster.world.rolled_out("web") and bool(client.all(JOBS)), within=90)


def test_a_token_of_a_master_whose_clock_is_ahead_is_valid():
    async def scenario():
        now = LoopClock().now()
        ahead, right = (TokenSigner(SIGNING_KEY, "issuer", LoopClock(t)) for t in (now + timedelta(minutes=3), now))
        subject = TokenSubject(NAMESPACE, BoundObject("default", "1"))
        assert right.read(ahead.sign(subject, (), 600))[0] == subject

    run_virtual(scenario())


def test_an_acme_wait_from_a_wrong_clock_ends():
    settings, now = Acme(), 1e9
    table = schedule.carried_over(AcmeTable(), settings, {"near", "far"}, now)
    orders = {"near": Attempts(1, now + 3600), "far": Attempts(1, now + 30 * schedule.DAY)}
    table = schedule.carried_over(replace(table, orders=orders), settings, {"near", "far"}, now)
    assert {host: attempts.next_attempt for host, attempts in table.orders.items()} == {"near": now + 3600, "far": 0}


@virtual
async def test_a_blocked_foreground_deletion_is_a_finding_until_its_dependent_goes():
    async with checked() as cluster:
        client = cluster.client
        owner = decode(await client.create(resources.CONFIG_MAPS, {"metadata": {"name": "o"}}, NAMESPACE), Object)
        reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": owner.uid, "blockOwnerDeletion": True}
        await client.create(CLUSTER_ROLES, {"metadata": {"name": "child", "ownerReferences": [reference]}})
        await client.delete(resources.CONFIG_MAPS, "o", NAMESPACE, propagation=Propagation.FOREGROUND)
        await asyncio.sleep(70)
        (finding,) = [f for f in await cluster.monitor.findings() if f.reason == "FinalizerHolds"]
        assert finding.next.command == "kybern why clusterroles.rbac.authorization.k8s.io/child"
        await client.delete(CLUSTER_ROLES, "child")
        await asyncio.sleep(5)
        assert await cluster.found() == []


@virtual
async def test_a_tenant_asks_why_about_their_namespace():
    async with checked() as cluster:
        await cluster.let_tenant_view()
        await asyncio.sleep(5)
        assert (await cluster.why(resources.NAMESPACES, NAMESPACE, TENANT)).state == "Fine"


@virtual
async def test_an_old_result_does_not_pass_for_a_check_that_was_cut_short(monkeypatch):
    async with checked() as cluster:
        await cluster.deploy(replicas=1)
        for number in range(5):
            await cluster.client.create(resources.SERVICES, service(f"s{number}", "web"), NAMESPACE)
        await asyncio.sleep(25)
        assert await cluster.found() == []
        await asyncio.sleep(90)
        # One subject for each check.
        monkeypatch.setattr(objects, "_BUDGET_NEW", -1)
        monkeypatch.setattr(objects, "_BUDGET_AGAIN", -1)
        assert "NotChecked namespace/default" in await cluster.found()


@pytest.mark.parametrize(("seconds", "reason"), [(0.0, "PortNotListened"), (0.9, "NotChecked")])
@virtual
async def test_the_nodes_are_asked_about_all_services_or_the_rest_is_not_checked(seconds, reason, monkeypatch):
    async def ports(_question):
        await asyncio.sleep(seconds)
        return {8080: True}

    monkeypatch.setattr(agents, "_MAX_QUESTIONS", 1)
    async with checked() as cluster:
        monkeypatch.setattr(cluster, "ports", ports)
        for number in range(6):
            await cluster.deploy(f"s{number}", 1)
            document = service(f"s{number}", f"s{number}", 8080 if number < 5 else 9)
            await cluster.client.create(resources.SERVICES, document, NAMESPACE)
        await asyncio.sleep(60)
        assert [finding.reason for finding in await cluster.monitor.findings()] == [reason]


@virtual
async def test_a_ready_node_that_takes_up_no_pods_is_not_healthy():
    async with checked() as cluster:
        pod = {"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "v1"}]}}
        cluster.world.agents.start = 45
        await cluster.client.create(resources.PODS, pod, NAMESPACE)
        for seconds, reason in ((10, None), (30, "NodeSilent"), (10, None)):
            await asyncio.sleep(seconds)
            finding = (await cluster.why(resources.NODES, "n1")).finding
            assert (finding and finding.reason) == reason


@virtual
async def test_the_fault_of_a_service_is_critical_if_it_takes_a_site_down():
    async with checked() as cluster:
        await cluster.deploy(replicas=1)
        for name in ("needed", "spare"):
            await cluster.client.create(resources.SERVICES, service(name, "web", 81), NAMESPACE)
        other = {"metadata": {"name": "other"}, "spec": {"controller": "example.org/other"}}
        await cluster.client.create(resources.INGRESS_CLASSES, other)
        spec = {"ingressClassName": "other", "defaultBackend": {"service": {"name": "needed", "port": {"number": 81}}}}
        await cluster.client.create(resources.INGRESSES, {"metadata": {"name": "site"}, "spec": spec}, NAMESPACE)
        await asyncio.sleep(55)
        await cluster.watch(12)
        found = {str(each.object): each.severity for each in await cluster.monitor.findings()}
        assert found == {"service/needed": "Critical", "service/spare": "Warning"}
