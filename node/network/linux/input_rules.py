"""Decides from the rules of a host's firewall whether visitors can connect to a port. Pure.

A connection from the host itself would not tell, because firewalls accept all that arrives on loopback. The rules are
those that `iptables-save` and `nft --json` print, whichever program wrote them. A port counts as closed only if it is
closed whatever the matches mean that this module does not know. No packet is judged here: the result is for messages,
and for the ports that an upgrade leaves open.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from typing import Any


class Match(enum.Enum):
    """Whether a condition of a rule holds for a visitor's first packet."""

    YES = enum.auto()
    NO = enum.auto()
    UNKNOWN = enum.auto()
    # It holds, and names the port.
    PORT = enum.auto()
    # It holds only for some sources, or for an interface without the default route.
    SOME_CLIENTS = enum.auto()


@dataclass(frozen=True, slots=True)
class Visit:
    """A new connection to `port`. `uplinks` are the interfaces that have a default route."""

    port: int
    uplinks: Collection[str]
    # The load balancers through which visitors may come.
    balancers: Collection[IPv4Network] = ()
    protocol: str = "tcp"
    version: int = 4

    def values_of(self, field: str) -> set[str] | None:
        """How rules spell the value that the first packet has in a field; None if it is not the same for all."""
        protocol = {self.protocol, _PROTOCOL_NUMBERS[self.protocol]}
        return {
            "l4proto": protocol,
            "nexthdr": protocol,
            "protocol": {*protocol, self.family},
            "nfproto": {f"ipv{self.version}"},
            "state": {"new"},
            "type": {"local"},
        }.get(field)

    @property
    def family(self) -> str:
        """The word of nft for its IP version."""
        return "ip" if self.version == 4 else "ip6"


@dataclass(frozen=True, slots=True)
class Outcome:
    """Which of accept and drop a chain may decide, and whether a rule that it leads to names the port."""

    verdicts: frozenset[str]
    has_rule: bool


@dataclass(frozen=True, slots=True)
class _Rule:
    """`verdict` is accept, drop, return, jump or goto. The last two lead to `chain`."""

    matches: frozenset[Match]
    verdict: str
    chain: str = ""


_Chains = Mapping[str, Sequence[_Rule]]
_OPPOSITE = {Match.YES: Match.NO, Match.PORT: Match.NO, Match.NO: Match.YES}
# The program behind a queue may accept the packet.
_VERDICTS = {"accept": "accept", "queue": "accept", "drop": "drop", "reject": "drop", "return": "return"}
_IPTABLES_OPTION = re.compile(r'(! )?(--?[a-z][\w-]*)((?: (?:"(?:\\.|[^"\\])*"|[^-!\s]\S*))*)')
# The names that nft has for what these options of iptables compare.
_IPTABLES_FIELDS = {
    "-p": "l4proto",
    "-s": "saddr",
    "-d": "daddr",
    "-i": "iifname",
    "--dport": "dport",
    "--dports": "dport",
    "--ctstate": "state",
    "--state": "state",
    "--dst-type": "type",
}
_IPTABLES_NO_CONDITION = frozenset({"-A", "-m", "--comment"})
_NFT_NO_CONDITION = frozenset({"counter", "log"})
_PROTOCOL_NUMBERS = {"tcp": "6", "udp": "17", "sctp": "132"}
_NFT_PROTOCOLS = frozenset({*_PROTOCOL_NUMBERS, "udplite", "dccp", "icmp", "icmpv6", "igmp", "esp", "ah", "ip", "ip6"})
_MULTICAST = re.compile(r"(22[4-9]|23[0-9])\.|ff[0-9a-f]{2}:")
# ufw's own rules send some noisy ports here, which is its default policy without the log.
_UFW_DEFAULT = re.compile(r"ufw6?-skip-to-policy-")


def iptables_outcome(saved: str, visit: Visit, ignored_prefix: str) -> Outcome:
    """Judge the output of `iptables-save -t filter`. Chains with the prefix are passed over."""
    policies = dict(re.findall(r"^:(\S+) (\S+)", saved, re.MULTILINE))
    chains: dict[str, list[_Rule]] = {name: [] for name in policies}
    for line in saved.splitlines():
        if line.startswith("-A ") and not (name := line.split()[1]).startswith(ignored_prefix):
            chains[name] += _iptables_rule(line, visit)
    return _outcome(chains, "INPUT", policies.get("INPUT", "ACCEPT").lower())


def is_firewall(chain: Mapping[str, Any]) -> bool:
    """Whether a chain of nftables filters a visitor's packet, be it for the host or for a pod."""
    return chain.get("hook") == "input" or (chain.get("hook"), chain.get("type")) == ("prerouting", "filter")


def nftables_outcomes(table: Iterable[Mapping[str, Any]], visit: Visit) -> dict[str, Outcome]:
    """Judge a table's input chains, and those that drop the visit before it is routed.

    `table` is the list in the output of `nft --json list table`.
    """
    chains: dict[str, list[_Rule]] = {}
    hooked = {}
    for entry in table:
        if rule := entry.get("rule"):
            chains.setdefault(rule["chain"], []).extend(_nft_rules(rule["expr"], visit))
        elif (chain := entry.get("chain")) and is_firewall(chain):
            hooked[chain["name"]] = chain
    outcomes = {name: _outcome(chains, name, chain.get("policy", "accept")) for name, chain in hooked.items()}
    return {
        name: each for name, each in outcomes.items() if hooked[name]["hook"] == "input" or each.verdicts == {"drop"}
    }


def _outcome(chains: _Chains, name: str, policy: str) -> Outcome:
    verdicts = _possible_verdicts(chains, name, frozenset())
    return Outcome(frozenset(policy if each == "return" else each for each in verdicts), _has_rule(chains, name))


def _has_rule(chains: _Chains, name: str) -> bool:
    """Whether a rule names the port and does more than log or count, in this chain or in one that it leads to."""
    rules = (rule for rule in chains.get(name, ()) if Match.NO not in rule.matches)
    return any(
        (Match.PORT in rule.matches and (not rule.chain or rule.chain in chains)) or _has_rule(chains, rule.chain)
        for rule in rules
        if not _UFW_DEFAULT.match(rule.chain)
    )


def _possible_verdicts(chains: _Chains, name: str, on_the_way: frozenset[Match]) -> set[str]:
    """How a chain may end. `on_the_way` are the matches of the rules that have led to it."""
    possible: set[str] = set()
    for rule in chains.get(name, ()):
        if Match.NO in rule.matches:
            continue
        matches = on_the_way | rule.matches
        verdicts = _possible_verdicts(chains, rule.chain, matches) if rule.chain else {rule.verdict}
        comes_back = rule.verdict == "jump" and "return" in verdicts
        if Match.SOME_CLIENTS in matches and Match.PORT not in matches:
            # Whoever opens this very port to some clients has chosen the visitors. A rule for all ports is for the
            # cluster's machines and pods.
            verdicts &= {"accept"} if rule.chain else {"return"}
        possible |= verdicts - {"return"} if comes_back else verdicts
        if not comes_back and rule.matches <= {Match.YES, Match.PORT}:
            return possible
    return possible | {"return"}


def _match(field: str, values: Sequence[str], visit: Visit, *, negated: bool) -> Match:
    """Whether a field of the packet has one of the values."""
    match = Match.UNKNOWN
    if field == "saddr":
        match = _match_source(values, visit)
    elif any(value.startswith("@") for value in values):
        # The elements of named sets are not read.
        match = Match.UNKNOWN
    elif (own := visit.values_of(field)) is not None:
        match = Match.NO if own.isdisjoint(map(str.lower, values)) else Match.YES
    elif (field == "status" and values == ["dnat"]) or (field == "daddr" and all(map(_MULTICAST.match, values))):
        match = Match.NO
    elif field in ("iif", "iifname"):
        match = _match_interface(values, visit)
    elif field == "dport" and all(value.replace(":", "").isdecimal() for value in values):
        ranges = (value.split(":") for value in values)
        match = Match.PORT if any(int(ends[0]) <= visit.port <= int(ends[-1]) for ends in ranges) else Match.NO
    return _OPPOSITE.get(match, Match.UNKNOWN) if negated else match


def _match_source(values: Sequence[str], visit: Visit) -> Match:
    if "0.0.0.0/0" in values or "::/0" in values:
        return Match.YES
    if visit.balancers and any(_may_have_balancer(value, visit.balancers) for value in values):
        return Match.UNKNOWN
    return Match.SOME_CLIENTS


def _may_have_balancer(source: str, balancers: Iterable[IPv4Network]) -> bool:
    """`source` is an address, a network, two addresses with a colon between them, or the name of a set."""
    try:
        ends = [IPv4Network(end, strict=False) for end in source.split(":")]
    except ValueError:
        return True
    return any(ends[0][0] <= balancer[-1] and balancer[0] <= ends[-1][-1] for balancer in balancers)


def _match_interface(patterns: Sequence[str], visit: Visit) -> Match:
    if patterns == ["lo"]:
        return Match.UNKNOWN if any(balancer.is_loopback for balancer in visit.balancers) else Match.NO
    named = {any(fnmatchcase(link, pattern.replace("+", "*")) for pattern in patterns) for link in visit.uplinks}
    if len(named) != 1:
        return Match.UNKNOWN
    return Match.YES if True in named else Match.SOME_CLIENTS


def _iptables_rule(line: str, visit: Visit) -> list[_Rule]:
    """The rule in a line, unless it has no target. A target such as LOG acts like an empty chain."""
    matches: set[Match] = set()
    for negation, option, text in _IPTABLES_OPTION.findall(line):
        value = text.strip()
        if option in ("-j", "-g"):
            if value.isupper() and (verdict := _VERDICTS.get(value.lower().removeprefix("nf"))):
                return [_Rule(frozenset(matches), verdict)]
            return [_Rule(frozenset(matches), "jump" if option == "-j" else "goto", value)]
        if option not in _IPTABLES_NO_CONDITION:
            matches.add(_match(_IPTABLES_FIELDS.get(option, ""), value.split(","), visit, negated=bool(negation)))
    return []


def _nft_rules(statements: Sequence[Any], visit: Visit) -> Iterator[_Rule]:
    """The rules in a list of statements. A verdict map has a rule for each of its elements."""
    matches: set[Match] = set()
    for index, statement in enumerate(statements):
        # nft prints a statement as text if it has no JSON for it.
        kind, body = next(iter(statement.items())) if isinstance(statement, dict) else ("", {})
        if kind in _VERDICTS:
            yield _Rule(frozenset(matches), _VERDICTS[kind])
        elif kind in ("jump", "goto"):
            yield _Rule(frozenset(matches), kind, body["target"])
        elif kind == "match":
            matches.add(_nft_match(body, visit))
        elif kind == "vmap" and isinstance(body["data"], dict):
            for value, verdict in body["data"]["set"]:
                comparison = {"match": {"op": "==", "left": body["key"], "right": value}}
                yield from _nft_rules([*statements[:index], comparison, verdict], visit)
        elif kind == "vmap":
            yield _Rule(frozenset({*matches, Match.UNKNOWN}), "accept")
        elif kind not in _NFT_NO_CONDITION:
            matches.add(Match.UNKNOWN)


def _nft_match(comparison: Mapping[str, Any], visit: Visit) -> Match:
    left = comparison["left"] if isinstance(comparison["left"], dict) else {}
    source = left.get("payload") or left.get("meta") or left.get("ct") or {}
    if source.get("protocol") in _NFT_PROTOCOLS - {visit.protocol, visit.family}:
        return Match.NO
    if comparison["op"] not in ("==", "!=", "in"):
        return Match.UNKNOWN
    field = source.get("field") or source.get("key", "")
    return _match(field, _nft_values(comparison["right"]), visit, negated=comparison["op"] == "!=")


def _nft_values(value: Any) -> list[str]:
    """The values as iptables writes them."""
    match value:
        case {"set": inner} | {"elem": {"val": inner}}:
            return _nft_values(inner)
        case list():
            return [text for element in value for text in _nft_values(element)]
        case {"range": [first, last]}:
            return [f"{first}:{last}"]
        case {"prefix": {"addr": address, "len": length}}:
            return [f"{address}/{length}"]
    return [str(value)]
