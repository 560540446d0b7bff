"""Compares the ways into a namespace's workloads (`ways.py`) before and after a change. Pure.

Each way after the change is compared with its *rivals*: the ways that led to the same page or port before. The way is a
*gain* if it admits a client whom its rivals kept out. So a second host name for a public site is no gain, but a
published port beside a site with a password is one. The rules for rivals lean towards finding a gain, because a missed
gain would open a page unnoticed:

- If a URL led to the workload before, that URL is its only rival. One host name of a service may be public and another
  protected, since the program can tell them apart.
- The rivals of a new URL are the same path on the workload's other hosts, and all URLs that led to the same page.
- If all sites of one workload end while another is new or gets its first site, the second may be a proxy that takes
  over its host, or the same program under a new name. So the ended sites are its rivals. Likewise, a rule that takes
  over a part of a host from another workload has that workload's site as a rival.
- Otherwise a new workload has no gains, because nobody was kept from it before.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from cli.shared.reachability.guards import Guard
from cli.shared.reachability.ways import Door, Namespace, Ref, Url, Way

_Document = Mapping[str, Any]


@dataclass(frozen=True)
class Comparison:
    """A way in after a change, compared with its rivals. Its `str` says to whom the way is open."""

    way: Way
    # The rivals that were stricter: they kept out a client whom this way admits, and whom no other rival admitted.
    outdone: Sequence[Way]
    # Whether the way leads to a page or port of an existing workload that was not reachable before.
    is_first: bool

    @property
    def is_gain(self) -> bool:
        """Whether somebody gets to something that they could not reach before."""
        return bool(self.outdone) or self.is_first

    @property
    def lost(self) -> frozenset[Guard]:
        """The guards of the stricter rivals that this way lacks."""
        return frozenset(guard for each in self.outdone for guard in each.audience.guards) - self.way.audience.guards

    @property
    def widened(self) -> frozenset[Guard]:
        """The guards that this way still has, but which admit more users or addresses than before."""
        return frozenset(guard for each in self.outdone for guard in each.audience.widened_in(self.way.audience))

    def __str__(self) -> str:
        way = self.way
        if way.door is Door.PODS:
            return "open to the pods of other namespaces"
        guards = way.audience.guards - {Guard.RATE}
        audience = f"those who pass its {_listed(guards)}" if guards else "everybody"
        port = way.address or way.target
        where = f"at {way.address}" if way.door is Door.SITE else f"on port {port}" if port else "on all its ports"
        without = f", without its {_listed(self.lost)}" if self.lost else ""
        further = ", who include new users, passwords or addresses" if self.widened and not self.lost else ""
        return f"open to {audience} {where.removesuffix('/TCP')}{without}{further}"


def find_gains(
    before: Iterable[_Document], after: Iterable[_Document], renamed: Mapping[str, str] | None = None
) -> list[Comparison]:
    """Return the ways in that a change opens, at most one for each workload, object and address."""
    gains: dict[tuple[str, Ref, str], Comparison] = {}
    for each in compare(before, after, renamed or {}):
        if each.is_gain:
            gains.setdefault((each.way.workload, each.way.through, each.way.address), each)
    return list(gains.values())


def first_ways(objects: Iterable[_Document]) -> list[Comparison]:
    """Return all sites and published ports as gains, as if the namespace had had none before."""
    objects = list(objects)
    return find_gains([each for each in objects if each["kind"] not in ("Ingress", "Service")], objects)


def compare(
    before: Iterable[_Document], after: Iterable[_Document], renamed: Mapping[str, str]
) -> Iterator[Comparison]:
    """Yield a comparison for each way in that exists after a change. `renamed` maps old workload names to new ones."""
    old, new = Namespace(before), Namespace(after)
    urls = old.urls | new.urls
    earlier, later = old.ways_in(urls), new.ways_in(urls)
    by_address = defaultdict[object, list[Way]](list)
    for way in (way for ways in earlier.values() for way in ways if way.address):
        by_address[way.url or way.address].append(way)
    served = {way.url or way.address for ways in later.values() for way in ways}
    # The workloads whose sites have all ended. A workload that gets its first site may be one of them under a new name,
    # or a proxy in front of one.
    ended = [name for name, ways in earlier.items() if _sites(ways) and not _sites(later.get(renamed.get(name, name)))]
    for name, ways in later.items():
        predecessors = old.predecessors_of(new.workloads[name], renamed)
        known = [way for predecessor in predecessors for way in earlier[predecessor]]
        # The ended sites of other workloads, if this workload may have taken their place.
        replaced: list[Way] = []
        if not _sites(known) and (_sites(ways) or not predecessors):
            taken = {each.workload for way in _sites(ways) for each in by_address[way.url]}.intersection(ended)
            gone = [each for each in ended if renamed.get(each, each) not in later]
            gone = [each for each in gone if old.programs_of(each) & new.programs_of(name)]
            replaced = [way for other in sorted(taken) or gone for way in _sites(earlier[other])]
        site_ports = _site_ports(known, ways)
        for way in ways:
            at_address = by_address[way.url or way.address]
            same_url = [each for each in at_address if way.url and each.workload in predecessors]
            # The rivals among the workload's own earlier ways, in one group for each page or port.
            own = [same_url] if same_url else _rivals_of(way, known, site_ports)
            # An address that passes from one workload to another, as from a proxy to its backend, is not new.
            is_passed_on = any(each.address == way.address or not way.begins_its_rule for each in at_address)
            # An empty group stands for a page or port to which no earlier way led.
            is_first = not all(own) if own else not is_passed_on
            # The rivals from other workloads: their ended sites, or the port or the part of a host that they served.
            of_others = _rivals_of(way, replaced, {each.target for each in replaced}) if way.address else []
            of_others += [at_address] if way.url is None and predecessors and not own else []
            if way.url and way.begins_its_rule and not same_url:
                of_others.append([each for each in at_address if each.address.partition("/")[0] == way.url.host])
            outdone = [each for group in (*own, *of_others) for each in _outdone(way, group, served)]
            is_first = is_first and bool(predecessors)
            yield Comparison(way, outdone, is_first)


def _sites(ways: Iterable[Way] | None) -> list[Way]:
    return [way for way in ways or () if way.door is Door.SITE]


def _site_ports(known: Sequence[Way], ways: Sequence[Way]) -> set[str]:
    """Return the container's ports that serve the pages of its sites, before or after the change."""
    ports = {way.target for way in _sites((*known, *ways))}
    if ports and not _sites(ways):
        # Another release may listen on another port, so a new port that replaces the last site has that site's pages.
        ports |= {way.target for way in ways if way.door is Door.PORT} - {way.target for way in known}
    return ports


def _rivals_of(way: Way, known: Sequence[Way], site_ports: Collection[str]) -> list[list[Way]]:
    """Return the rivals of a way among the `known` ways, as one list for each page or port that it leads to.

    An empty inner list stands for a page or port to which no known way leads.
    """
    ports, sites = [each for each in known if each.door is Door.PORT], _sites(known)
    if way.door is Door.PODS:
        of_pods = [each for each in known if each.door is Door.PODS and each.target in ("", way.target)]
        # Whoever reaches a published port from outside reaches it from a pod too.
        return [[*of_pods, *(each for each in ports if each.target == way.target)]]
    to_all_pages = [each for each in ports if not each.target or each.target in site_ports]
    if way.url is not None:
        if same_url := [each for each in sites if each.url == way.url]:
            return [same_url]
        same_path = [each for each in sites if each.url and each.url._replace(host=way.url.host) == way.url]
        groups = list(filter(None, (same_path, [each for each in sites if each.page == way.page])))
        if groups:
            return groups
        if to_all_pages:
            return [to_all_pages]
        # If no site served this page, it lay outside the sites' paths, so each site's restrictions may be meant for it.
        return [[], *([each] for each in sites)] if sites else []
    same = [each for each in ports if each.target in ("", way.target) or each.address == way.address]
    if way.target not in ("", *site_ports) or any(each.audience.includes(way.audience) for each in same):
        return [same] if same else []
    pages = dict.fromkeys(("/", *(each.page for each in sites))) if sites or to_all_pages else ()
    return [[*to_all_pages, *(each for each in sites if each.page == page)] for page in pages]


def _outdone(way: Way, rivals: Sequence[Way], served: Collection[Url | str]) -> list[Way]:
    """Return the rivals that are stricter than `way`, or none if another rival already admitted all of its clients.

    `served` has the URLs and ports that still exist after the change.
    """
    as_open = [each for each in rivals if each.audience.includes(way.audience)]
    stricter = [each for each in rivals if not each.audience.includes(way.audience)]
    # If an open and a protected host both end, it is unknown which one the new host replaces, so the stricter counts.
    is_unclear = way.url is not None and any((each.url or each.address) not in served for each in stricter)
    was_open = any(not is_unclear or (each.url or each.address) in served for each in as_open)
    return [] if was_open else stricter


def _listed(guards: Collection[Guard]) -> str:
    return " and ".join(guard.value for guard in Guard if guard in guards)
