"""The promises about which release runs, and how often. It uses none of the product's code. Pure.

Each function yields what is wrong with the outcome of one kind of command.
"""

import re
from collections import Counter

from tests.property.master.promises.checker import View, is_ready
from tests.property.master.promises.files import TASKS
from tests.property.master.promises.judge import REFUSED, ROLLED_BACK

_SECRET_NAME = re.compile("PASSWORD|TOKEN")


def _ends(outcome, namespace):
    return View(outcome.states[0], namespace), View(outcome.states[-1], namespace)


def _uids(view, role):
    return {pod["metadata"]["uid"] for pod in view.pods(role)}


def _program(release):
    return release.tag, release.code


def _outdated_pods(view, role):
    newest = _program(view.releases()[role])
    return [pod for pod in view.pods(role) if _program(view.release(pod["spec"])) != newest]


def _variables(release, *, are_secret):
    return {name: value for name, value in release.variables.items() if bool(_SECRET_NAME.search(name)) == are_secret}


def at_rest(view):
    """An old container stays only while it is healthy and the new release is not, and it could start again."""
    for role in view.workloads:
        outdated = _outdated_pods(view, role)
        if not all(map(is_ready, outdated)):
            yield f"an old container of {role} stays although it is not healthy"
        elif outdated and all(map(is_ready, view.pods(role))):
            yield f"an old container of {role} answers although no new one has failed"
        if not all(view.can_start(pod["spec"]) for pod in view.ready_pods(role)):
            yield f"a container of {role} serves that could not start again"


def after_up(outcome, namespace, file):
    """The cluster has what the file says, each task has run once, and the command has named what changes."""
    before, after = _ends(outcome, namespace)
    old, new, runs = before.releases(), after.releases(), Counter(role for role, _ in outcome.runs)
    yield from (f"{role} has run several times" for role, count in runs.items() if count > 1)
    if outcome.says(ROLLED_BACK):
        yield from _landing(before, after, old)
    if not outcome.has_succeeded:
        return
    for role, tag in file.tags.items():
        if role not in new or _program(new[role]) != (tag, file.code if role == "web" else ""):
            yield f"{role} does not have the file's release"
        elif role not in TASKS and after.numbers[role] != file.numbers[role]:
            yield f"{role} does not have the file's number of containers"
        elif role in TASKS and not runs[role] and not file.db_image.endswith("-bad"):
            yield f"{role} has not run"
    for role in before.workloads.keys() & after.workloads.keys():
        changed = {name for name, _ in old[role].variables.items() ^ new[role].variables.items()}
        if not all(map(outcome.says, changed)):
            yield f"a variable of {role} has changed without being named"


def after_exec(outcome, namespace, file):
    """The command has run in the newest release. If that lacks an edit of the checkout's code, `exec` has said so."""
    if (answer := re.search(r"release (\S+) with code (\S*)", outcome.text)) is None:
        return
    newest = View(outcome.states[-1], namespace).releases()["web"]
    if answer.groups() != _program(newest):
        yield "an old release has answered"
    elif newest.code != file.code and not outcome.says("./app", "/app"):
        yield "nobody was told that the mounted files have been edited since"


def after_wait(outcome, role):
    """The exit code is that of the run which the `up` before it has started."""
    if (codes := [code for each, code in outcome.runs if each == role]) and outcome.exit_code != codes[0]:
        yield f"the exit code is not that of the newest run of {role}"


def unchanged(outcome, namespace, *, but_numbers=()):
    """No service has another release, number, port, site or schedule."""
    before, after = _ends(outcome, namespace)
    if before.releases() != after.releases():
        yield "a service has another release"
    yield from _surroundings(before, after, but_numbers)


def no_task_runs(outcome, but=()):
    yield from (f"{role} has run" for role in dict(outcome.runs) if role not in but)


def pods_stay(outcome, namespace, roles=None):
    """A service keeps as many of its containers as its old and its new number allow."""
    before, after = _ends(outcome, namespace)
    for role in filter(before.is_well, before.workloads if roles is None else roles):
        if len(_uids(before, role) & _uids(after, role)) < min(before.numbers[role], after.numbers.get(role, 1)):
            yield f"a container of {role} was replaced"


def after_restart(outcome, namespace, named):
    """Each healthy container of the named services has started again, and nothing else has changed."""
    before, after = _ends(outcome, namespace)
    yield from unchanged(outcome, namespace, but_numbers=[role for role in named if not before.numbers.get(role)])
    yield from pods_stay(outcome, namespace, before.workloads.keys() - named)
    for role in before.workloads.keys() & named:
        if len(after.ready_pods(role)) < len(before.ready_pods(role)):
            yield f"{role} has fewer healthy containers"
        elif before.is_well(role) and outcome.has_succeeded and _starts(before, role) & _starts(after, role):
            yield f"a container of {role} has not started again"


def _starts(view, role):
    return {(pod["metadata"]["uid"], str(pod["status"]["containerStatuses"][0]["state"])) for pod in view.pods(role)}


def after_scale(outcome, namespace, role, number):
    before, after = _ends(outcome, namespace)
    yield from unchanged(outcome, namespace, but_numbers=[role])
    yield from no_task_runs(outcome)
    yield from pods_stay(outcome, namespace)
    if role in before.workloads and after.numbers.get(role) != number:
        yield f"{role} does not have that number of containers"


def after_stop_and_start(stop, start, namespace):
    """What was healthy is back, with its release and its number."""
    before, after = View(stop.states[0], namespace), View(start.states[-1], namespace)
    for role in filter(before.is_well, before.workloads):
        if not after.is_well(role) or after.numbers[role] != before.numbers[role]:
            yield f"{role} is not back"
    if before.releases() != after.releases():
        yield "a service has another release"


def after_rollback(outcome, namespace, target):
    """The services that run have the releases of `target`, and all else stays. With None, nothing changes."""
    if outcome.was_killed:
        return
    before, after = _ends(outcome, namespace)
    yield from _landing(before, after, target or {})
    # What the target lacks would run a later release on the restored rows, so it may stay stopped with a warning.
    stopped = set(re.findall(r"(\S+) stays stopped", outcome.text))
    yield from _surroundings(before, after, (stopped & before.workloads.keys()) - set(target or ()), stopped)
    yield from no_task_runs(outcome)
    old, new = before.releases(), after.releases()
    for role in before.workloads.keys() & after.workloads.keys():
        if not _variables(old[role], are_secret=True).items() <= new[role].variables.items():
            yield f"a secret variable of {role} has lost its present value"
    # The target says nothing of a service that it lacks.
    running = {role for role, number in before.numbers.items() if number} if target is not None else set()
    yield from (
        f"{role} has changed although it does not run" for role in old.keys() - running if old[role] != new.get(role)
    )
    if outcome.says(REFUSED):
        yield from pods_stay(outcome, namespace)


def _landing(before, after, target):
    new = after.releases()
    for role in (role for role, number in before.numbers.items() if number and role in target and role in new):
        if _program(new[role]) != _program(target[role]):
            yield f"{role} does not have the release that it was to return to"
        elif _variables(new[role], are_secret=False) != _variables(target[role], are_secret=False):
            yield f"{role} does not have the variables that it was to return to"


def _surroundings(before, after, but_numbers, but_tasks=frozenset()):
    def parts(view):
        return {
            "the services or their numbers": {role: n for role, n in view.numbers.items() if role not in but_numbers},
            "the sites": (view.hosts, view.passwords()),
            "the ports": set(view.through_ports()),
            "the policies": set(view.from_other_pods()),
            "the scheduled tasks": view.running_tasks() - but_tasks,
        }

    old, new = parts(before), parts(after)
    is_stopped = [not view.numbers.get("web") for view in (before, after)]
    # The schedule of a service rests while that is stopped.
    excused = {"the scheduled tasks"} if any(is_stopped) and "web" in but_numbers else set()
    yield from (f"{part} have changed" for part in old.keys() - excused if old[part] != new[part])
