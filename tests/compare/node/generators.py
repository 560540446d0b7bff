"""Node scenarios from a seed. Each area varies its own subject; any may end with a deletion or restart the agent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from tests.compare.node.pods import OTHER_IMAGE, PRIORITY_CLASSES
from tests.compare.scenario import Scenario, Step
from tests.lab.runtime.registry import AUTH, REPOSITORY, TAG

Container = dict[str, Any]
POLICIES = ("Always", "OnFailure", "Never")
DATA = {"one": "1", "two": "second value", "with-dash": "3"}
# It needs 100 MB at once, and ends by itself without a limit.
HUNGRY = "exec dd if=/dev/zero of=/dev/null bs=100M count=1"


def some(random: Random, chance: float, **choices: Sequence[Any]) -> dict[str, Any]:
    """Each key with that chance, with one of its values."""
    return {key: random.choice(values) for key, values in choices.items() if random.random() < chance}


def create(random: Random, *containers: Container, **spec: Any) -> Step:
    return {"op": "create", "pod": {"restartPolicy": random.choice(POLICIES), "containers": list(containers), **spec}}


def run(container: Container, command: str, **more: Any) -> Step:
    return {"op": "run", "container": container["name"], "command": command, **more}


def exits(random: Random, container: Container) -> Step:
    message = "printf goodbye >/dev/termination-log; " if random.random() < 0.3 else ""
    return run(container, f"{message}exit {random.choice((0, 0, 1, 42))}")


def mains(random: Random, **choices: Sequence[Any]) -> list[Container]:
    return [
        {"name": name, **some(random, 0.4, onTerm=(143, 1), **choices)} for name in "ab"[: random.choice((1, 1, 2))]
    ]


def init_containers(random: Random) -> list[Step]:
    inits: list[Container] = [{"name": f"i{n}", **some(random, 0.4, exits=(0,))} for n in range(random.randint(1, 2))]
    containers = mains(random)
    steps = [create(random, *containers, initContainers=inits)]
    for init in (i for i in inits if "exits" not in i):
        steps += [run(init, f"exit {code}") for code in random.choice(([0], [0], [3, 0], []))]
    return [*steps[:3], random.choice(({"op": "sandbox"}, exits(random, containers[0])))]


def sidecars(random: Random) -> list[Step]:
    inits: list[Container] = [
        {"name": f"s{n}", "restartPolicy": "Always", **some(random, 0.3, onTerm=(143,), preStop=("ok",))}
        for n in range(random.randint(1, 2))
    ]
    containers, steps = mains(random), list[Step]()
    if random.random() < 0.4:
        kind = random.choice(("startup", "readiness"))
        inits[0] |= {"probes": [kind], "failing": [kind]}
        steps += [{"op": "probe", "container": "s0", "kind": kind, "passes": True}] * random.choice((0, 1, 1))
    steps += [exits(random, one) for one in random.sample([inits[-1], *containers], 2)]
    if random.random() < 0.3:
        inits.append({"name": "i"})
        steps.insert(0, run(inits[-1], f"exit {random.choice((0, 0, 1))}"))
    return [create(random, *containers, initContainers=inits), *steps[:3]]


def hooks(random: Random) -> list[Step]:
    containers = mains(random)
    containers[0] |= some(random, 0.7, postStart=("ok", "fails"), preStop=("ok", "fails"))
    image = {"op": "patch", "body": {"spec": {"containers": [{"name": "a", "image": OTHER_IMAGE}]}}}
    return [create(random, *containers), random.choice((exits(random, containers[0]), image, {"op": "sandbox"}))]


def probes(random: Random) -> list[Step]:
    containers = mains(random, preStop=("ok",))
    kinds = random.sample(("startup", "readiness", "liveness"), random.randint(1, 3))
    failing = [kind for kind in kinds if kind != "liveness" and random.random() < 0.5]
    containers[0] |= {"probes": kinds, "failing": failing}
    changed = [kind for kind in kinds if kind != "startup" or kind in failing]
    steps = [{"op": "probe", "container": "a", "kind": k, "passes": k in failing, "seconds": 4} for k in changed]
    return [create(random, *containers), *steps]


def restarts(random: Random) -> list[Step]:
    containers = mains(random, terminationMessagePolicy=("FallbackToLogsOnError",))
    if random.random() < 0.4:
        rule = {"action": "Restart", "exitCodes": {"operator": random.choice(("In", "NotIn")), "values": [42]}}
        containers[0] |= {"restartPolicy": random.choice(POLICIES), **some(random, 0.5, restartPolicyRules=([rule],))}
    others: list[Step] = [
        {"op": "sandbox"},
        {"op": "debug", "container": {"name": "e", **some(random, 0.5, exits=(0, 1))}},
        {"op": "patch", "body": {"spec": {"activeDeadlineSeconds": 1}}},
        exits(random, containers[-1]),
    ]
    steps = [exits(random, containers[0]), random.choice(others)]
    random.shuffle(steps)
    return [create(random, *containers), *steps]


def resources(random: Random) -> list[Step]:
    def sized(cpu: str, memory: str, cpu_limit: str, memory_limit: str) -> dict[str, Any]:
        return {"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu_limit, "memory": memory_limit}}

    main: Container = {"name": "a", "resources": sized("5m", "32Mi", "800m", "48Mi")}
    policy = {"resourceName": random.choice(("cpu", "memory")), "restartPolicy": "RestartContainer"}
    sizes = [("8m", "32Mi", "800m", "48Mi"), ("5m", "40Mi", "900m", "64Mi"), ("5m", "20Mi", "600m", "40Mi")]
    sizes += [("5m", "9000Gi", "800m", "9000Gi"), ("900", "32Mi", "900", "48Mi")]
    body = {"spec": {"containers": [{"name": "a", "resources": sized(*random.choice(sizes))}]}}
    steps: list[Step] = [{"op": "patch", "subresource": "resize", "body": body}]
    steps += [random.choice((run(main, HUNGRY), run(main, "exit 1"), run(main, "report")))]
    first = create(random, main)
    if random.random() < 0.2:
        first["pod"]["containers"].append({"name": "b"})
    if first["pod"]["restartPolicy"] != "Never":
        main |= some(random, 0.4, resizePolicy=([policy],))
    if random.random() < 0.3:
        first["pod"]["initContainers"] = [{"name": "i"}]
        steps.insert(1, run({"name": "i"}, "exit 0"))
    return [first, *steps]


def eviction(random: Random) -> list[Step]:
    containers = mains(random)
    containers[0]["volumeMounts"] = [{"name": "v", "mountPath": "/v/scratch"}]
    source: dict[str, str] = {"sizeLimit": "1Mi"}
    if random.random() < 0.4:
        source = {}
        for container in random.choice((containers, containers[:1])):
            container["resources"] = {"limits": {"ephemeral-storage": "1Mi"}}
    fill = run(containers[0], f"head -c {random.choice((100_000, 3_000_000, 3_000_000))} /dev/zero >/v/scratch/big")
    return [create(random, *containers, volumes=[{"name": "v", "emptyDir": source}]), {**fill, "seconds": 15}]


def pressure(random: Random) -> list[Step]:
    containers = mains(random)
    containers[0]["volumeMounts"] = [{"name": "v", "mountPath": "/v/scratch"}]
    # A kubelet does not say that it has evicted a pod whose containers all exit with 0.
    containers[0]["onTerm"] = 143
    containers[0] |= some(random, 0.5, resources=[{"requests": {"memory": size}} for size in ("8Mi", "16Mi")])
    spec = some(random, 0.6, priorityClassName=(*PRIORITY_CLASSES, "system-node-critical"))
    first = create(random, *containers, volumes=[{"name": "v", "emptyDir": {"medium": "Memory"}}], **spec)
    if random.random() < 0.1:
        first |= {"static": True, "seconds": 5}
    size = random.choice((random.randrange(4), random.randrange(20, 120)))
    fill = run(containers[0], f"dd if=/dev/zero of=/v/scratch/big bs=1M count={size}")
    return [first, fill, {"op": "pressure"}]


def volumes(random: Random) -> list[Step]:
    items = [{"key": "one", "path": "deep/er", **some(random, 0.5, mode=(0o400, 0o755))}]
    fields = [
        {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
        {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}, **some(random, 0.5, mode=(0o440,))},
    ]
    options = some(random, 0.4, defaultMode=(0o400, 0o640, 0o777), items=(items,), optional=(True,))
    sources: list[dict[str, Any]] = [
        {"configMap": {"name": "$NAME", **options}},
        {"secret": {"secretName": "$NAME", **options}},
        {"configMap": {"name": "absent", "optional": True}},
        {"downwardAPI": {"items": fields}},
        {"projected": {"sources": [{"secret": {"name": "$NAME", "items": items}}, {"downwardAPI": {"items": fields}}]}},
        {"emptyDir": some(random, 0.5, medium=("Memory",))},
    ]
    chosen = [{"name": f"v{n}", **source} for n, source in enumerate(random.sample(sources, 3))]
    mounts = [
        {"name": v["name"], "mountPath": f"/v/{v['name']}", **some(random, 0.2, readOnly=(True,))} for v in chosen
    ]
    for volume, mount in zip(chosen, mounts, strict=True):
        if "emptyDir" in volume:
            mount.update(some(random, 0.5, subPath=("part/of",)))
    main = {"name": "a", "volumeMounts": mounts}
    security = some(random, 0.4, fsGroup=(2000,), runAsUser=(1000,), runAsGroup=(3000,), supplementalGroups=([7, 8],))
    if "runAsGroup" in security:
        # Otherwise containerd refuses a kubelet's sandbox.
        security.setdefault("runAsUser", 0)
    return [
        {"op": "config", "data": DATA},
        create(random, main, volumes=chosen, securityContext=security),
        {"op": "config", "data": {"one": "changed"}},
        {"op": "patch", "body": {"metadata": {"labels": {"tier": "second"}}}},
        random.choice((run(main, "report"), run(main, "exit 1"))),
    ]


def environment(random: Random) -> list[Step]:
    def key(kind: str, name: str, **more: Any) -> dict[str, Any]:
        return {"valueFrom": {kind: {"name": "$NAME", "key": name, **more}}}

    values: list[dict[str, Any]] = [
        *({"value": text} for text in ("plain", "$(X0)-$(X2)", "$$(X0) $ $(", "$(Xone)", "")),
        *({"valueFrom": {"fieldRef": {"fieldPath": path}}} for path in ("metadata.uid", "metadata.labels['tier']")),
        {
            "valueFrom": {
                "resourceFieldRef": {"resource": "limits.memory", "divisor": random.choice(("1", "1M", "1Gi"))}
            }
        },
        {"valueFrom": {"resourceFieldRef": {"resource": "requests.cpu", "divisor": random.choice(("1", "1m"))}}},
        key("configMapKeyRef", "two"),
        key("secretKeyRef", "one"),
        key(random.choice(("configMapKeyRef", "secretKeyRef")), "absent", optional=random.random() < 0.6),
    ]
    source = {random.choice(("configMapRef", "secretRef")): {"name": random.choice(("$NAME", "$NAME", "absent"))}}
    security = some(random, 0.2, runAsUser=(1000,), runAsNonRoot=(True,), allowPrivilegeEscalation=(False,))
    security |= some(random, 0.2, capabilities=({"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}, {"drop": ["CHOWN"]}))
    main = {
        "name": "a",
        "env": [{"name": f"X{n}", **value} for n, value in enumerate(random.sample(values, 5))],
        "args": ["$(X1)", "$(absent)"],
        "resources": {"requests": {"cpu": "3m"}, "limits": {"memory": "50Mi"}},
        "securityContext": security,
        **some(random, 0.5, envFrom=([{**source, "prefix": "X"}],), workingDir=("/new/folder",)),
    }
    changed = {"op": "config", "data": {**DATA, "two": "changed"}}
    return [{"op": "config", "data": DATA}, create(random, main), changed, run(main, "exit 1")]


def images(random: Random) -> list[Step]:
    # The registry's image has no program that can run, so a successful pull shows as a StartError.
    private = {"image": f"$REGISTRY/{REPOSITORY}:{random.choice((TAG, TAG, 'absent'))}", "imagePullPolicy": "Always"}
    others = ({"image": "absent:1", "imagePullPolicy": "Never"}, {"image": "Bad Name"}, {"command": ["/absent"]})
    main = {"name": "a", **random.choice((private, private, private, *others))}
    secrets = random.choice(([], ["$NAME-login"], ["$NAME-login"], ["absent", "$NAME-login"]))
    first = create(random, main, imagePullSecrets=[{"name": name} for name in secrets], restartPolicy="Never")
    if random.random() < 0.3:
        first["pod"] |= {"initContainers": [main], "containers": [{"name": "b"}]}
    return [{"op": "login", "password": random.choice((AUTH["password"], AUTH["password"], "wrong"))}, first]


def static_pods(random: Random) -> list[Step]:
    containers = mains(random, preStop=("ok",))
    inits = some(random, 0.3, initContainers=([{"name": "i", "exits": 0}],))
    first = {**create(random, *containers, **inits), "static": True, "seconds": 5}
    return [first, exits(random, containers[0])]


def admission(random: Random) -> list[Step]:
    refused: list[dict[str, Any]] = [
        {"containers": [{"name": "a", "resources": {"requests": {random.choice(("cpu", "memory")): "9T"}}}]},
        {"nodeSelector": {"absent": "label"}},
        {"os": {"name": "windows"}},
        {"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "9000"}]}},
    ]
    return [{"op": "create", "pod": {"containers": [{"name": "a"}], **random.choice(refused)}}]


AREAS: dict[str, Callable[[Random], list[Step]]] = {
    area.__name__: area
    for area in (
        *(init_containers, sidecars, hooks, probes, restarts, resources),
        *(eviction, pressure, volumes, environment, images, static_pods, admission),
    )
}


def generate(seed: int, areas: Sequence[str] | None = None) -> Scenario:
    """The scenario of a seed. Consecutive seeds go through the areas in turn."""
    random = Random(seed)
    area = list(areas or AREAS)[seed % len(areas or AREAS)]
    steps = [dict(step) for step in AREAS[area](random)]
    if random.random() < 0.6 and area not in ("admission", "pressure"):
        steps.append({"op": "delete", "seconds": 5})
    if random.random() < 0.5:
        step = random.choice(steps)
        step["restart"] = True
        if step.get("subresource") == "resize":
            # A kubelet that has just started may look at pending resizes only after 30 s.
            step["seconds"] = 45
    return Scenario(f"{area}-{seed}", steps)
