"""The proxy's part in ACME: it answers challenges, and reports why a host has no certificate. Pure.

The answer to a challenge is its token and the account's thumbprint, so no reload is needed for a new one. It is given
only for hosts in the masters' table, and not for a token that has a rule of its own, as cert-manager's have.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from kybern.api.types.acme import CHALLENGE_PATH, MAX_HOSTS, AcmeTable
from kybern.api.types.gateways import RoutingTable
from kybern.api.types.ingresses import Ingress
from kybern.key import Key
from node.proxy.ingress.ownership import Claim, Problems, Source


def challenge_rules(table: AcmeTable, claims: Iterable[Claim], folder: str) -> tuple[list[str], dict[str, str]]:
    """Lines of the frontend, and the files that they name."""
    if not table.thumbprint or not table.hosts:
        return [], {}
    routed = (c for c in claims if c.host in table.hosts and c.path.startswith(CHALLENGE_PATH))
    files = {
        "challenged.list": "".join(f"{host}\n" for host in sorted(table.hosts)),
        "solvers.list": "".join(sorted({f"{c.host}{c.path}\n" for c in routed if _is_token(c.path)})),
    }
    tests = (
        f"path_beg {CHALLENGE_PATH}",
        f"path_reg ^{CHALLENGE_PATH}[A-Za-z0-9_-]+$",
        f"var(txn.host) -m str -f {folder}/challenged.list",
    )
    foreign = f"{{ var(txn.host),concat(,txn.path) -m str -f {folder}/solvers.list }}"
    answer = f'content-type text/plain lf-string "%[path,field(-1,/)].{table.thumbprint}"'
    return [f"http-request return status 200 {answer} if {' '.join(f'{{ {t} }}' for t in tests)} !{foreign}"], files


def _is_token(path: str) -> bool:
    return path.isascii() and path.removeprefix(CHALLENGE_PATH).replace("-", "a").replace("_", "a").isalnum()


def report(
    table: AcmeTable, claims: Sequence[Claim], gateways: RoutingTable, certified: Collection[str], problems: Problems
) -> None:
    """Note the table's problems on the objects with these hosts. `certified` hosts have a user's certificate."""
    if not table.hosts:
        return
    listeners = ((Source("Gateway", item.gateway), item.hostname) for item in gateways.listeners if item.secure)
    for source, host in dict.fromkeys([*((claim.source, claim.host) for claim in claims), *listeners]):
        if host in certified or host[:1] in ("", "*"):
            continue
        if host in table.hosts:
            why, issued = table.problem(host), table.hosts[host].issued
        else:
            limit = f"at most {MAX_HOSTS} hosts of a cluster get one by ACME"
            why, issued = limit if source.key.namespace in table.over_limit else "", False
        if why:
            what = f"the certificate for {host} is not renewed" if issued else f"{host} has no certificate"
            problems.add(source, "CertificateNotIssued", f"{what}: {why}")


def stands_in(table: AcmeTable, ingress: Ingress, secret: Key) -> bool:
    """Whether all hosts for which an Ingress names a Secret are in the table, so that nobody has to create it."""
    entries = (tls for tls in ingress.spec.tls if tls.secret_name == secret.name)
    hosts = [host for tls in entries for host in tls.hosts or [rule.host for rule in ingress.spec.rules]]
    return bool(hosts) and all(host.lower().rstrip(".") in table.hosts for host in hosts)
