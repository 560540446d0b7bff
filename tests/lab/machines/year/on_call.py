"""The operator, who reads alerts and types their commands on the laptop, and never logs in on a server."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable

import msgspec

from kybern.findings import Finding, HealthReport
from tests.fault.alerts.site import Received
from tests.lab.machines.year.world import World

# Seconds in which a fault must have ended, by itself or through its alert's command.
_PATIENCE = 240.0
# Seconds before the operator acts. Each month begins with a jump of the clock, after which the backups are overdue.
_REACTION = 60.0
_INTERVAL = 2.0
_ON_LAPTOP = ("kybern ", "kubectl ")
# The first two only look, so they end no fault. The third stands for a login on a server.
_NOT_TYPED = ("kybern cluster logs", "kybern cluster status", "kybern cluster exec")


def type_in(world: World, command: str) -> None:
    """Type a command on a terminal, answer its question, and hand CI the kubeconfig that it may have written."""
    world.start_ssh()
    on_terminal = f"script --quiet --return --command {shlex.quote(command)} /dev/null"
    # An editor would wait for a person.
    done = world.laptop.run(f"EDITOR=false {on_terminal} <<<yes", 900)
    world.typed.append((command, done.stdout))
    print(f"  operator$ {command}\n{done.stdout}", flush=True)
    assert done.returncode == 0, f"`{command}` has failed"
    world.laptop("[ ! -e ci.kubeconfig ] || mv ci.kubeconfig ci.secret")


def findings(world: World) -> tuple[Finding, ...]:
    """What `kybern status` would show."""
    answer = world.laptop("kubectl get --raw /kybern/v1/health --request-timeout 20s")
    return msgspec.json.decode(answer, type=HealthReport).findings


def until_well(world: World, missing: Callable[[], str]) -> None:
    """Follow the alerts until the cluster has no finding, and `missing` names nothing.

    `missing` may raise AssertionError while the cluster does not answer.
    """
    began = time.monotonic()
    while True:
        _read_alerts(world)
        try:
            lack, found = missing(), findings(world)
        except AssertionError as error:
            lack, found = str(error), ()
        if not lack and not found:
            world.advised.clear()
            return
        # Nobody acts on an alert whose fault is over.
        due = [one.next.command for one in found if one.next.command in world.advised]
        if due and time.monotonic() - began > _REACTION:
            world.advised.remove(due[0])
            type_in(world, due[0])
            began = time.monotonic()
        lack = "\n".join([lack, *(f"{one.reason}: {one.cause} {one.next.command}" for one in found)])
        assert time.monotonic() - began < _PATIENCE, f"this has not ended, and no alert's command has helped:\n{lack}"
        time.sleep(_INTERVAL)


def _read_alerts(world: World) -> None:
    requests = world.receiver.requests[world.read :]
    world.read += len(requests)
    for request in requests:
        message = Received(request.at, request.body["title"], request.body["message"])
        print(f"  alert: {message.title}: {message.body.splitlines()[0]}", flush=True)
        if message.command.startswith(_ON_LAPTOP) and not message.command.startswith(_NOT_TYPED):
            world.advised.add(message.command)
