"""Faults of workloads."""

from __future__ import annotations

import os

from tests.fault.alerts.catalogue.fault import Steps, fault
from tests.fault.alerts.site import Site, deployment, named_app, service, shell


@fault("Crashes")
def container_crashes(site: Site, namespace: str) -> Steps:
    site.apply(namespace, deployment(shell("echo private$((6 * 7)); exit 3")))
    yield None
    site.apply(namespace, deployment())


@fault("OutOfMemory", cured=True)
def memory_limit_is_too_low(site: Site, namespace: str) -> Steps:
    script = "dd if=/dev/zero of=/dev/null bs=40M count=1 && exec sleep 3600"
    site.apply(namespace, deployment(shell(script, resources={"limits": {"memory": "32Mi"}}), 1))
    yield None


@fault("SecretMissing", cured=True)
def secret_is_missing(site: Site, namespace: str) -> Steps:
    site.apply(namespace, deployment({"envFrom": [{"secretRef": {"name": "login"}}]}))
    yield {"KEY=VALUE": "user=me"}


@fault("LivenessProbeFails", cured=True)
def liveness_probe_is_wrong(site: Site, namespace: str) -> Steps:
    site.apply(namespace, deployment({"livenessProbe": {"tcpSocket": {"port": 9999}, "periodSeconds": 2}}, 1))
    yield {"EDIT": "s/port: 9999/port: 8080/"}


@fault("QuotaExceeded", cured=True)
def quota_refuses_pods(site: Site, namespace: str) -> Steps:
    site.apply(namespace, named_app("v1", "ResourceQuota", spec={"hard": {"pods": "1"}}), deployment(replicas=2))
    yield {"EDIT": '0,/pods: "1"/s//pods: "9"/'}


@fault("NodeSelectorMatchesNone", cured=True)
def no_node_has_the_label(site: Site, namespace: str) -> Steps:
    site.apply(namespace, deployment(nodeSelector={"disk": "ssd"}))
    yield {"NODE": "n1"}


@fault("WebhookFails", says="policy.example.org", source="https://blog.jetstack.io/blog/gke-webhook-outage/")
def admission_webhook_is_down(site: Site, namespace: str) -> Steps:
    webhook = {
        "name": "policy.example.org",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": "https://127.0.0.1:1/"},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
    }
    kind = "ValidatingWebhookConfiguration"
    site.apply(namespace, named_app("admissionregistration.k8s.io/v1", kind, webhooks=[webhook]))
    site.apply(namespace, deployment(replicas=1))
    yield None
    site.sh(f"kubectl delete {kind} app")


@fault(
    "NodeSelectorMatchesNone",
    says="role=reflector",
    cured=True,
    source="https://www.reddit.com/r/RedditEng/comments/11xx5o0/you_broke_reddit_the_piday_outage/",
)
def node_loses_a_label(site: Site, namespace: str) -> Steps:
    """The pods that others rely on ran only where that label was."""
    daemons = deployment(nodeSelector={"role": "reflector"})
    daemons["kind"] = "DaemonSet"
    del daemons["spec"]["replicas"]
    site.sh("kubectl label node n1 role=reflector")
    site.apply(namespace, daemons, service())
    site.rolled_out(namespace, "daemonset/app")
    site.sh("kubectl label node n1 role-")
    yield {"NODE": "n1"}


@fault(
    "NoRoom",
    cured=True,
    source="https://grafana.com/blog/2019/07/24/how-a-production-outage-was-caused-using-kubernetes-pod-priorities/",
)
def pods_of_higher_priority_take_the_room(site: Site, namespace: str) -> Steps:
    large = {"resources": {"requests": {"cpu": f"{600 * (os.cpu_count() or 1)}m"}}}
    site.apply(namespace, named_app("scheduling.k8s.io/v1", "PriorityClass", value=1000), deployment(large, 1))
    site.rolled_out(namespace)
    site.apply("newcomer", deployment(large, 1, priorityClassName="app"))
    yield {"AMOUNT": "10m"}
    site.sh("kubectl delete namespace/newcomer priorityclass/app")


@fault(
    "Crashes",
    says="exit code 1",
    source="https://about.gitlab.com/blog/2017/02/10/postmortem-of-database-outage-of-january-31/",
)
def scheduled_dump_fails(site: Site, namespace: str) -> Steps:
    def schedule(script: str) -> None:
        job = {"backoffLimit": 0, "template": deployment(shell(script), restartPolicy="Never")["spec"]["template"]}
        site.apply(
            namespace, named_app("batch/v1", "CronJob", spec={"schedule": "* * * * *", "jobTemplate": {"spec": job}})
        )

    schedule("echo private$((6 * 7)); exit 1")
    site.sh(f"kubectl -n {namespace} wait cronjob/app --for=jsonpath={{.status.lastScheduleTime}} --timeout=90s")
    yield None
    schedule("true")


@fault(
    "ReadinessProbeFails",
    source="https://github.com/python-discord/infra/blob/main/docs/docs/post-mortems/posts/postgres-connection-surge.md",
)
def database_takes_no_more_clients(site: Site, namespace: str) -> Steps:
    """It has served for a while, and keeps running."""
    probe = {"exec": {"command": ["test", "!", "-e", "/dev/shm/full"]}, "periodSeconds": 5}
    site.apply(namespace, deployment(shell("exec sleep 3600", readinessProbe=probe), 1), service())
    site.rolled_out(namespace)
    site.sh(f"kubectl -n {namespace} exec deployment/app -- touch /dev/shm/full")
    yield None
    site.sh(f"kubectl -n {namespace} exec deployment/app -- rm /dev/shm/full")
