"""Keeps HAProxy's servers equal to the ready endpoints without reloading it. Pure.

A compiled configuration has a placeholder for each backend's endpoints. It is loaded with spare servers, which are
then given addresses through HAProxy's runtime API. A reload would take longer than a pod takes to end, and leave a
process behind for as long as one of its WebSockets is open.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from kybern.api.records.compose.docker_network import REPLACING_SINCE, is_ready_only
from kybern.api.types import Endpoint, EndpointSlice
from kybern.key import Key
from node.network.ipam import parse_any
from node.proxy.ingress.backends import holding
from node.proxy.model import Target

# Servers of one backend, and of all backends of a namespace. Each takes HAProxy some kilobytes.
MAX_SERVERS = 1024
MAX_SERVERS_PER_NAMESPACE = 10_000
_PLACEHOLDER = "#endpoints "
# How a server is loaded that gets its address later.
NO_ADDRESS = "192.0.2.0:1 disabled"
# The pool of a spare backend has no Service yet. It is loaded with the servers for this many endpoints.
_NO_SERVICE = Key("", "")
_SPARE_ENDPOINTS = 2
# Backends whose names are equal up to this character are copies of one another, for different Ingresses.
COPY = "_"

Slices = Callable[[Key], Iterable[EndpointSlice]]


class Pool(NamedTuple):
    """The endpoints of one port and IP version of a Service, their servers' options, and whose requests they get."""

    service: Key
    port: str
    version: int
    options: str
    client: str = ""
    # Whether its backends hold requests while the pods are being replaced.
    may_hold: bool = False

    def placeholder(self) -> str:
        """The line that stands for the servers."""
        words = (self.client, *self.service, self.port, str(self.version), f"{self.may_hold:d}", self.options)
        return _PLACEHOLDER + ",".join(words)

    @classmethod
    def of(cls, line: str) -> Pool | None:
        """The pool that a line of a backend stands for, if it is a placeholder."""
        if not line.startswith(_PLACEHOLDER):
            return None
        client, namespace, service, port, version, holds, options = line.removeprefix(_PLACEHOLDER).split(",", 6)
        return cls(Key(namespace, service), port, int(version), options, client, holds == "1")

    def as_spare(self) -> Pool:
        """The pool of a spare backend that can take this one. The lines for holding name the client."""
        return self._replace(service=_NO_SERVICE, port="", client=self.client if self.may_hold else "")

    def holds(self, slices: Slices, targets: Sequence[Target]) -> bool:
        """Whether its requests have to wait now, if these are the endpoints that could take them."""
        labels = (each.metadata.labels for each in slices(self.service))
        return self.may_hold and not targets and any(REPLACING_SINCE in each for each in labels)

    def targets(self, slices: Slices, *, ready: bool) -> set[Target]:
        """Its endpoints; with `ready`, only those that are."""
        targets: set[Target] = set()
        for endpoint_slice in tuple(slices(self.service)):
            number = next((p.port for p in endpoint_slice.ports if p.name == self.port), None)
            listed = (
                e for e in endpoint_slice.endpoints if e.addresses and (not ready or _is_ready(e, endpoint_slice))
            )
            addresses = (parse_any(endpoint.addresses[0]) for endpoint in listed)
            targets.update(Target(a, number) for a in addresses if number and a and a.version == self.version)
        return targets


def _is_ready(endpoint: Endpoint, endpoint_slice: EndpointSlice) -> bool:
    conditions = endpoint.conditions
    if is_ready_only(endpoint_slice):
        return conditions.serving is not False and not conditions.terminating
    return conditions.ready is not False


def _wish(endpoints: int) -> int:
    """The servers for so many endpoints, with the spare ones."""
    return 2 * endpoints + 2


class Copies:
    """Bounds the further copies of a namespace's backends. They take nothing from its other limits."""

    def __init__(self, slices: Slices) -> None:
        self._slices = slices
        self._servers: dict[Pool, int] = {}
        self._used: Counter[str] = Counter()

    def take(self, namespace: str, lines: Sequence[str]) -> bool:
        """Whether there is room for one more backend with these lines. A KiB of them counts as a server."""
        size = sum(map(len, lines)) // 1024
        for pool in filter(None, map(Pool.of, lines)):
            if pool not in self._servers:
                self._servers[pool] = min(_wish(len(pool.targets(self._slices, ready=False))), MAX_SERVERS)
            size += self._servers[pool]
        if self._used[namespace] + size > MAX_SERVERS_PER_NAMESPACE:
            return False
        self._used[namespace] += size
        return True


@dataclass
class _Backend:
    name: str
    pool: Pool
    # The server of each endpoint, and the spare ones. The one that was freed last is used last.
    numbers: dict[Target, int]
    spare: deque[int]
    # Whether a reload would give it more servers.
    may_grow: bool
    holds: bool = False

    def lines(self) -> Iterator[str]:
        servers = {number: str(target) for target, number in self.numbers.items()}
        servers |= dict.fromkeys(self.spare, NO_ADDRESS)
        for number, text in sorted(servers.items()):
            yield f"  server s{number} {text} {self.pool.options}".rstrip()
        if self.pool.may_hold and servers:
            for line in holding.lines(self.pool.client, self.pool.version, self.pool.options, holds=self.holds):
                yield f"  {line}"


class Pools:
    """The servers of one loaded configuration.

    `usable` says which endpoints the proxy may connect to at all, `permitted` which for the client of a pool.
    """

    def __init__(
        self,
        text: str,
        slices: Slices,
        usable: Callable[[Target], bool],
        permitted: Callable[[Pool, Target], bool] = lambda *_: True,
    ) -> None:
        self._permitted = permitted
        self._usable = usable
        # The lines of each backend, and of what follows it.
        self._parts: dict[str, list[str | _Backend]] = defaultdict(list)
        self._backends: dict[Key, list[_Backend]] = defaultdict(list)
        # The backends that held requests when a reload replaced their worker.
        self._left_holding: dict[Key, set[tuple[str, Pool]]] = {}
        # The backends to which no route leads at present.
        self._unused: frozenset[str] = frozenset()
        # Whether a backend has more endpoints than servers, so that it should be reloaded.
        self.outgrown = False
        used: Counter[str] = Counter()
        copied: Counter[str] = Counter()
        # The number of servers of each backend's first copy.
        counts: dict[tuple[str, Pool], int] = {}
        known: dict[Pool, list[Target]] = {}
        name = ""
        for line in text.removesuffix("\n").split("\n"):
            name = line.removeprefix("backend ") if line.startswith("backend ") else name
            if (pool := Pool.of(line.removeprefix("  "))) is None:
                self._parts[name].append(line)
                continue
            if pool.service == _NO_SERVICE:
                self._parts[name].append(_Backend(name, pool, {}, deque(range(_wish(_SPARE_ENDPOINTS))), may_grow=True))
                continue
            if pool not in known:
                known[pool] = self._targets(pool, slices)
            wish, original = _wish(len(known[pool])), (name.partition(COPY)[0], pool)
            if original not in counts:
                count = counts[original] = min(wish, MAX_SERVERS, MAX_SERVERS_PER_NAMESPACE - used[pool.client])
                used[pool.client] += count
            else:
                # There is room for what `Copies` admits, and for one copy of each backend that the others share.
                count = min(counts[original], 2 * MAX_SERVERS_PER_NAMESPACE - copied[pool.client])
                copied[pool.client] += count
                # Otherwise endpoints have appeared since the configuration was compiled.
                self.outgrown |= count < counts[original]
            numbers = {target: number for number, target in enumerate(known[pool][:count])}
            backend = _Backend(name, pool, numbers, deque(range(len(numbers), count)), may_grow=count == wish)
            backend.holds = bool(count) and pool.holds(slices, known[pool])
            self._parts[name].append(backend)
            self._backends[pool.service].append(backend)

    @property
    def services(self) -> Iterable[Key]:
        """Those whose endpoints are followed."""
        return self._backends.keys()

    def has_stopped(self, addresses: Collection[str], all_slices: Iterable[EndpointSlice]) -> bool:
        """Return whether no backend sends requests to the terminating pod with these addresses."""
        listed = [(each, e) for each in all_slices for e in each.endpoints if any(a in addresses for a in e.addresses)]
        # A node that lags behind may not have heard of the pod at all, and would give it a server a moment later.
        if not any(endpoint.conditions.terminating for _, endpoint in listed):
            return False
        # A backend that has no server and does not hold uses the cluster address, which leads to terminating pods.
        own = (backend for each, _ in listed for backend in self._backends.get(Key(each.namespace, each.service), ()))
        if not all(backend.numbers or backend.holds or backend.name in self._unused for backend in own):
            return False
        wanted = set(map(parse_any, addresses))
        backends = (backend for of_service in self._backends.values() for backend in of_service)
        return not any(target.address in wanted for backend in backends for target in backend.numbers)

    def text(self) -> str:
        """The configuration with the present endpoints."""
        parts = (part for of_backend in self._parts.values() for part in of_backend)
        return "\n".join(line for part in parts for line in ([part] if isinstance(part, str) else part.lines())) + "\n"

    def take(self, spare: str, section: str) -> list[Key]:
        """Make a spare backend that of a site. Returns the Services whose endpoints it now has to get by `update`."""
        waiting = [part for part in self._parts[spare] if isinstance(part, _Backend)]
        parts: list[str | _Backend] = [f"backend {spare}"]
        for line in section.splitlines()[1:]:
            if (pool := Pool.of(line.removeprefix("  "))) is None:
                parts.append(line)
            else:
                parts.append(backend := replace(waiting.pop(0), pool=pool))
                self._backends[pool.service].append(backend)
        self._parts[spare] = parts
        return [part.pool.service for part in parts if isinstance(part, _Backend)]

    def set_unused(self, names: frozenset[str]) -> set[Key]:
        """Note to which backends no route leads. Returns the Services of those that are used again, for `update`.

        Nobody follows the pods behind an unused backend's endpoints, so an address may be a protected pod's by now.
        """
        resumed, self._unused = self._unused - names, names
        return {part.pool.service for name in resumed for part in self._parts[name] if isinstance(part, _Backend)}

    def update(self, service: Key, slices: Slices) -> list[str]:
        """Take over a Service's endpoints. Returns the commands that do the same in HAProxy."""
        commands: list[str] = []
        known: dict[Pool, list[Target]] = {}
        for backend in self._backends.get(service, ()):
            if not backend.numbers and not backend.spare:
                continue
            if backend.pool not in known:
                known[backend.pool] = self._targets(backend.pool, slices)
            targets = known[backend.pool]
            # Old endpoints go last, or a backend whose endpoints all change would have none for a moment.
            disable: dict[int, str] = {}
            for target in backend.numbers.keys() - targets:
                backend.spare.append(backend.numbers.pop(target))
                disable[backend.spare[-1]] = f"set server {backend.name}/s{backend.spare[-1]} state maint"
            for target in (target for target in targets if target not in backend.numbers):
                if not backend.spare:
                    self.outgrown |= backend.may_grow
                    break
                number = backend.numbers[target] = backend.spare.popleft()
                server = f"set server {backend.name}/s{number}"
                commands += [disable.pop(number)] if number in disable else []
                commands += [f"{server} addr {target.address} port {target.port}", f"{server} state ready"]
            # After the new servers have come, and before the old ones go.
            if (holds := backend.pool.holds(slices, targets)) != backend.holds:
                backend.holds = holds
                commands.append(holding.switch_command(backend.name, holds=holds))
            commands += disable.values()
        return commands

    def succeed(self, earlier: Pools) -> None:
        """Take over the care for the requests that the workers of earlier configurations hold."""
        self._left_holding = earlier._left_holding
        for service, backends in earlier._backends.items():
            if held := {(backend.name, backend.pool) for backend in backends if backend.holds}:
                self._left_holding.setdefault(service, set()).update(held)

    def release(self, service: Key, slices: Slices) -> list[str]:
        """The commands for those workers, once a Service's requests need not wait any longer."""
        commands = []
        for name, pool in sorted(self._left_holding.pop(service, ())):
            if pool.holds(slices, targets := self._targets(pool, slices)):
                self._left_holding.setdefault(service, set()).add((name, pool))
            else:
                commands.append(holding.release_command(name, min(targets, default=None)))
        return commands

    def _targets(self, pool: Pool, slices: Slices) -> list[Target]:
        targets = filter(self._usable, pool.targets(slices, ready=True))
        return sorted(target for target in targets if self._permitted(pool, target))[:MAX_SERVERS]
