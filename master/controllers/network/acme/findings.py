"""Findings about certificates that are due and are not issued. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from kybern import reasons
from kybern.api.reporting import brief
from kybern.api.types.acme import AcmeTable
from kybern.findings import Finding, Next, Ref, Severity
from kybern.key import Key
from master.controllers.network.acme.dns01.solver import RecordLedger


def held_up(table: AcmeTable, namespaces: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    """One for the account; or else one for the DNS provider, and one for each namespace that needs another host."""
    states = table.certificates()
    problems = {host: why for host in sorted(states) if (why := table.problem(host))}
    if problems and table.account.error:
        cause = f"No certificate is issued or renewed: {brief(table.account.error)}."
        step = Next("Check the settings below `acme`, and that the masters reach the CA", "kybern config get")
        yield Finding(
            reasons.ACME_ACCOUNT_FAILS, cause, step, Ref("Controller", "acme"), severity=_severity(table, problems)
        )
        return
    if table.provider.error and (by_dns := {host: problems.pop(host) for host in list(problems) if states[host].dns}):
        cause = f"No certificate is issued or renewed by DNS-01: {brief(table.provider.error)}."
        step = Next("Check the settings below `acme.dns`, and the Secret that they name", "kybern config get acme.dns")
        yield Finding(reasons.ACME_DNS_FAILS, cause, step, Ref("Controller", "acme"), severity=_severity(table, by_dns))
    by_namespace: dict[str, dict[str, str]] = {}
    for host, why in problems.items():
        for namespace in namespaces.get(host, ()):
            by_namespace.setdefault(namespace, {})[host] = why
    for namespace, own in by_namespace.items():
        host, why = next(iter(own.items()))
        others = f" and {len(own) - 1} more" if len(own) > 1 else ""
        cause = f"No certificate is issued for {host}{others}: {brief(why)}."
        rule = (
            "The CA must see the name's TXT record" if states[host].dns else "The name must lead to the nodes' port 80"
        )
        step = Next(rule, f"kubectl -n {namespace} describe ingress")
        about = Ref("Controller", "acme", namespace)
        yield Finding(reasons.ACME_ORDER_FAILS, cause, step, about, severity=_severity(table, own))


def left_behind(ledger: RecordLedger, where: Key) -> Iterator[Finding]:
    """One if records of challenges cannot be deleted. `where` is the ledger's ConfigMap."""
    if ledger.records and ledger.attempts.error:
        cause = f"TXT records such as {ledger.records[0].name} are not deleted: {brief(ledger.attempts.error)}."
        command = f"kubectl -n {where.namespace} get configmap {where.name} -o yaml"
        step = Next("Mend that; or delete the records that this ConfigMap lists, and then the ConfigMap", command)
        yield Finding(reasons.ACME_RECORDS_LEFT, cause, step, Ref("Controller", "acme"), severity=Severity.WARNING)


def _severity(table: AcmeTable, hosts: Mapping[str, str]) -> Severity:
    """A failed renewal breaks nothing yet."""
    states = table.certificates()
    return Severity.WARNING if all(states[host].issued for host in hosts) else Severity.CRITICAL
