"""Why the API refused to create an object: what the messages of admission mean, and what helps."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from kybern import reasons
from kybern.findings import WEBHOOK, Finding, Next, Ref
from kybern.formatting import argument, kubectl, sentence
from master.explain import messages
from master.explain.owners import edit

_SUBJECT = r'^(?:Error creating: )?(?P<what>[\w.]+) "[^"]*" is (?P<how>forbidden|invalid): '
# How the message of a status with the reason InternalError begins.
_INTERNAL_ERROR = "Internal error occurred: "
_FAILED_CALL = r'failed calling webhook "(?P<name>[^"]*)":? ?(?P<why>.*)'


@dataclass(frozen=True, slots=True)
class _Case:
    """`where` is what people edit."""

    found: Mapping[str, str]
    where: Ref

    def __getitem__(self, name: str) -> str:
        return self.found[name]


def _quota(case: _Case) -> Finding:
    namespace, name = case.where.namespace, case["name"]
    cause = (
        f"The quota {name} of namespace {namespace} is used up: "
        f"asked for {case['requested']}, in use {case['used']}, allowed {case['limited']}."
    )
    return Finding(
        reasons.QUOTA_EXCEEDED, cause,
        Next("Raise the quota, or delete what is not needed", kubectl(namespace, "edit", f"resourcequota/{name}")),
        Ref("ResourceQuota", name, namespace),
    )  # fmt: skip


def _unstated(case: _Case) -> Finding:
    cause = f"The quota {case['name']} of namespace {case.where.namespace} requires {case['missing']}."
    return Finding(reasons.QUOTA_NEEDS_AMOUNTS, cause, edit(case.where, "Set these resources on each container"))


def _range(case: _Case) -> Finding:
    cause = f"A LimitRange of namespace {case.where.namespace} forbids it: {case['rule']}."
    return Finding(reasons.LIMIT_RANGE, cause, edit(case.where, "Ask for an amount within the range"))


def _security(case: _Case) -> Finding:
    level, rules = case["level"], [r.strip() for r in case["rules"].split("), ")]
    broken = ", ".join(r.partition(" (")[0] for r in rules)
    cause = (
        f"Namespace {case.where.namespace} enforces the pod security standard {level}, which the pod breaks: {broken}."
    )
    step = edit(case.where, "Set the fields that are named below in the pod template")
    return Finding(reasons.POD_SECURITY, cause, step, lines=tuple(r.partition(" (")[2].rstrip(")") or r for r in rules))


def _priority(case: _Case) -> Finding:
    cause = f"There is no PriorityClass {case['name']}."
    line = kubectl("", "create", "priorityclass", argument(case["name"]), "--value=1000")
    about = Ref("PriorityClass", case["name"], case.where.namespace)
    return Finding(reasons.PRIORITY_CLASS_MISSING, cause, Next("Create it, or use an existing name", line), about)


def _account(case: _Case) -> Finding:
    namespace, name = case.where.namespace, case["name"]
    cause = f"There is no ServiceAccount {name} in namespace {namespace}."
    line = kubectl(namespace, "create", "serviceaccount", argument(name))
    return Finding(reasons.SERVICE_ACCOUNT_MISSING, cause, Next("Create it, or use an existing name", line))


def _webhook(case: _Case) -> Finding:
    cause = f"The admission webhook {case['name']} refuses it: {sentence(case['why'])}."
    return Finding(reasons.WEBHOOK_REFUSES, cause, edit(case.where, "Fix what the webhook reports"))


def _silent_webhook(case: _Case) -> Finding:
    cause = f"The admission webhook {case['name']} cannot be reached: {sentence(case['why'])}."
    line = "kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations"
    about = Ref(WEBHOOK, case["name"], case.where.namespace)
    return Finding(
        reasons.WEBHOOK_FAILS, cause, Next("Repair the webhook's service, or delete its configuration", line), about
    )


def _policy(case: _Case) -> Finding:
    cause = f"The admission policy {case['name']} refuses it: {sentence(case['why'])}."
    return Finding(reasons.POLICY_REFUSES, cause, edit(case.where, "Fix what the policy reports"))


def _terminating(case: _Case) -> Finding:
    namespace = case.where.namespace
    cause = f"Namespace {namespace} is being deleted, so nothing new is created in it."
    return Finding(
        reasons.NAMESPACE_TERMINATING, cause, Next("Use another namespace", f"kybern why namespace/{namespace}")
    )


_CASES: tuple[tuple[str, Callable[[_Case], Finding]], ...] = (
    (
        r"exceeded quota: (?P<name>[^,]+), requested: (?P<requested>.*), used: (?P<used>.*), limited: (?P<limited>.*)",
        _quota,
    ),
    (r"failed quota: (?P<name>[^:]+): must specify (?P<missing>.*)", _unstated),
    (r"(?P<rule>(?:maximum|minimum) .* usage per .*|.*(?:max|min) limit to request ratio per .*)", _range),
    (r'violates PodSecurity "(?P<level>[^"]*)": (?P<rules>.*)', _security),
    (r"no PriorityClass with name (?P<name>\S+) was found", _priority),
    (r'error looking up service account [^:]*: serviceaccount "(?P<name>[^"]*)" not found', _account),
    (r'admission webhook "(?P<name>[^"]*)" denied the request:? ?(?P<why>.*)', _webhook),
    (_FAILED_CALL, _silent_webhook),
    (r"ValidatingAdmissionPolicy '(?P<name>[^']*)'.* denied request:? ?(?P<why>.*)", _policy),
    (r"because it is being terminated", _terminating),
)  # fmt: skip


def by_admission(message: str, where: Ref) -> Finding | None:
    """The finding about a refusal by admission that a message quotes, whatever was written; None without one."""
    text = " ".join(messages.cut(message).split())
    for pattern, explain in _CASES:
        if matched := messages.search(pattern, text):
            return explain(_Case(matched.groupdict(""), where))
    return None


def failed_webhook(message: str) -> str:
    """The name of the admission webhook whose failed call a message quotes; empty if it quotes none."""
    matched = messages.search(_FAILED_CALL, message)
    return matched["name"] if matched else ""


def refused(message: str, where: Ref) -> Finding:
    """Why pods (or other objects) of `where` are not created."""
    if (finding := by_admission(message, where)) is not None:
        return finding
    text = " ".join(messages.cut(message).split())
    reason = messages.substitute(_SUBJECT, "", text).removeprefix("Error creating: ")
    if _INTERNAL_ERROR in reason:
        cause = f"The API fails to create it: {sentence(reason.partition(_INTERNAL_ERROR)[2])}."
        return Finding(
            reasons.API_FAILS, cause, Next("The fault is in the cluster, so check its status", "kybern status")
        )
    return Finding(
        reasons.REFUSED, f"The API refuses to create it: {sentence(reason)}.", edit(where, "Fix the reported problem")
    )
