"""Ordinary work, which must give no finding."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.fault.outcomes.trial import Result
from tests.fault.outcomes.verdict import Verdict
from tests.fault.outcomes.world import World

_STATUS_INTERVAL = 4.0
# Shell scripts, in which $N is a number that no other step has, and $R is one from 1 to 4.
_STEPS = {
    "a rollout": """kubectl set env deployment/web statefulset/db daemonset/asker TURN=$N
        for one in deployment/web statefulset/db daemonset/asker; do kubectl rollout status $one; done""",
    "a slow start": """kubectl patch deployment web -p '{"spec": {"template": {"spec": {"containers": [
            {"name": "main", "command": ["sh", "-c", "sleep '${R}0'; exec hello"]}]}}}}'
        kubectl rollout status deployment/web; kubectl rollout undo deployment/web
        kubectl rollout status deployment/web""",
    "scaling": "kubectl scale deployment/web --replicas=$R; kubectl rollout status deployment/web",
    "scaling to zero": """kubectl create deployment idle --image=kybern/hello:1; kubectl rollout status deployment/idle
        kubectl scale deployment/idle --replicas=0; sleep $((R * 25)); kubectl delete deployment idle""",
    "a cordon": "kubectl cordon n$((N % 2 + 1)); sleep $((R * 25)); kubectl uncordon n1 n2",
    # The claim ties its pod to n1, so draining that node would be a real outage.
    "a drain": "kubectl drain n2 --ignore-daemonsets; sleep $((R * 25)); kubectl uncordon n2",
    "a suspended CronJob": """kubectl patch cronjob tick -p '{"spec": {"suspend": true}}'; sleep $((R * 40))
        kubectl patch cronjob tick -p '{"spec": {"suspend": false}}'""",
    "a Job": """kubectl create job job-$N --image=kybern/busybox:1 -- sleep $((R * R * 6))
        kubectl wait job/job-$N --for=condition=Complete --timeout=200s; kubectl delete job job-$N""",
    "a site in a new namespace": """kubectl create namespace site-$N; k="kubectl --namespace=site-$N"
        $k create deployment app --image=kybern/hello:1 --port=8080; $k expose deployment app
        $k create ingress app --rule="site-$N.test/*=app:8080"; $k rollout status deployment/app
        sleep ${R}0; kubectl delete namespace site-$N""",
    "Compose deploys": """mkdir -p shop; cd shop
        for version in 1 2; do
            echo "services: {shop: {image: 'kybern/hello:$version', ports: ['8090:8080']}}" >compose.yaml
            kybern compose up --detach --wait; sleep $((R * 3))
        done
        kybern compose down""",
}


def work(world: World, seed: int, seconds: float) -> Iterator[Result]:
    """Yields a result for each step. All steps come once before any comes again."""
    random, end = Random(seed), time.monotonic() + seconds
    while True:
        for name in random.sample(sorted(_STEPS), len(_STEPS)):
            began, said = time.monotonic(), set[str]()
            script = f'cd "$0"; N={random.randrange(10**6)} R={random.randint(1, 4)}\n{_STEPS[name]}'
            with ThreadPoolExecutor(1) as pool:
                step = pool.submit(world.run, "bash", "-ec", script, str(world.lab.folder), timeout=400)
                while not step.done():
                    world.pause(_STATUS_INTERVAL)
                    said |= {f"finding: {finding.text}" for finding in world.findings()}
            step.result()
            verdict = Verdict.FALSE_FINDING if said else Verdict.WORKS
            yield Result(seed, name, verdict, time.monotonic() - began, sorted(said), recovered=True)
            if time.monotonic() > end:
                return
