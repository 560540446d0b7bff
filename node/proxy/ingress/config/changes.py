"""Decides whether a running HAProxy can be brought to another configuration by commands, and by which. Pure.

A reload reads every certificate again, and leaves a whole worker behind while one of its connections is open. Commands
can change certificates, the entries of the files in `_LOOKUPS`, and a site's backend if a spare one has its shape.
Any other difference needs a reload.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from kybern.sites import Site
from node.proxy.ingress.backends import spares
from node.proxy.ingress.config.access_log import keys_in
from node.proxy.ingress.config.annotations.redirects import SECURED
from node.proxy.ingress.config.compiler import CERTIFICATES, CONFIG, Files
from node.proxy.ingress.config.sites import sites_in

_OWNERS = "owners.map"
# Entries are added in this order, and removed in the opposite one, so that a route never lacks what restricts it.
_LOOKUPS = (
    _OWNERS, "servers.list", "hosts.map", "solvers.list", "challenged.list", SECURED,
    "exact.map", "prefix.map", "defaults.map",
)  # fmt: skip
# The lookups whose keys or values are backends. A value may go on after a colon.
_NAMING = (_OWNERS, "exact.map", "prefix.map", "defaults.map")
_BACKEND = re.compile(r"(?<![^\n ])(?:service|guarded)-\w+(?=[\n :])")
# A tenant writes paths, and other characters may be syntax of the runtime API.
_PLAIN_ENTRY = re.compile(r"[\w*/][\w*/.:@%~+=,-]*( [\w.:*-]+)?", re.ASCII)
# A command must fit into HAProxy's buffer.
_MAX_PAYLOAD_BYTES = 32 * 1024


class _NeedsReloadError(Exception):
    """No command makes this change."""


@dataclass(frozen=True)
class Loaded:
    """What the newest worker serves."""

    # Its configuration, in which the lookups name the spare backends that sites have taken.
    files: Files
    # The configuration's text without the sites' backends.
    rest: str
    # The name under which it has each section of a site's backend. A backend that is needed no more stays.
    backends: Mapping[str, str]
    # The names of the backends that are still spare, by shape.
    spares: Mapping[str, tuple[str, ...]]
    # The number of each line in the list of certificates, and the last number that HAProxy has given out.
    lines: Mapping[str, int]
    last_line: int

    @classmethod
    def of(cls, files: Files, token: str) -> Loaded:
        """The state after a reload with these files and `spare_sections`. `token` is for `spares.spares_for`."""
        sections, rest = spares.split(files.texts[CONFIG])
        lines = files.texts[CERTIFICATES].splitlines()
        backends = {section: spares.name_of(section) for section in sections}
        numbers = {line: number for number, line in enumerate(lines, 1)}
        return cls(files, rest, backends, spares.spares_for(sections, token), numbers, len(lines))

    def spare_sections(self) -> str:
        """The end of the configuration that is loaded."""
        return "".join(f"backend {name}\n{shape}" for shape, names in self.spares.items() for name in names)

    def sites(self) -> dict[str, Site]:
        """The site of each backend, unless that site is gone. A site's earlier backends may still finish requests."""
        present = set(sites_in(self.files.texts[CONFIG]).values())
        noted = ((name, site) for section, name in self.backends.items() for site in sites_in(section).values())
        return {name: site for name, site in noted if site in present}


@dataclass(frozen=True)
class Change:
    """First the spare backends get their sections in `taken`, and then the commands are sent."""

    taken: Mapping[str, str]
    # The backends that stay in HAProxy though no route leads to them afterwards.
    unused: frozenset[str]
    commands: list[str]
    outcome: Loaded


def change(loaded: Loaded, files: Files, paths: Mapping[str, str]) -> Change | None:
    """The way to a new configuration; None if that needs a reload. `paths` are those of the files that were loaded."""
    try:
        return _change(loaded, files, paths)
    except _NeedsReloadError:
        return None


def _require(condition: object) -> None:
    if not condition:
        raise _NeedsReloadError


def _change(loaded: Loaded, files: Files, paths: Mapping[str, str]) -> Change:
    sections, rest = spares.split(files.texts[CONFIG])
    fixed = _fixed_texts(files)
    _require(rest == loaded.rest and fixed == _fixed_texts(loaded.files))
    # Only a reload removes the files of an access log that has ended.
    _require(keys_in(files.texts[CONFIG]) == keys_in(loaded.files.texts[CONFIG]))
    backends, left, taken = dict(loaded.backends), dict(loaded.spares), {}
    for section in (section for section in sections if section not in backends):
        shape, name = spares.shape_of(section), spares.name_of(section)
        # A name can be replaced only in the lookups.
        _require(left.get(shape) and _BACKEND.match(f"{name} "))
        _require(not any(name in text for text in (rest, *fixed.values())))
        backends[section], left[shape] = left[shape][0], left[shape][1:]
        taken[backends[section]] = section
    moved = {name: backends[s] for s in sections if (name := spares.name_of(s)) != backends[s]}
    texts = {name: _renamed(files.texts[name], moved) for name in _NAMING}
    # A request may have chosen a backend just before its route goes, and would meet no guard if that had no owner.
    texts[_OWNERS] = _merged(loaded.files.texts[_OWNERS], texts[_OWNERS])
    files = replace(files, texts={**files.texts, **texts})
    additions, removals, lines, last_line = _certificate_commands(loaded, files, paths[CERTIFICATES])
    for name in (name for name in _LOOKUPS if name in paths and files.texts[name] != loaded.files.texts[name]):
        added, removed = _lookup_commands(paths[name], loaded.files.texts[name], files.texts[name])
        additions, removals = additions + added, removed + removals
    unused = frozenset(backends.values()).difference(backends[section] for section in sections)
    return Change(taken, unused, additions + removals, Loaded(files, rest, backends, left, lines, last_line))


def _renamed(text: str, names: Mapping[str, str]) -> str:
    return _BACKEND.sub(lambda match: names.get(match[0], match[0]), text) if names else text


def _merged(*maps: str) -> str:
    """The entries of several maps. For a key that they share, the last one counts."""
    entries = {line.partition(" ")[0]: line for text in maps for line in text.splitlines(keepends=True)}
    return "".join(sorted(entries.values()))


def _fixed_texts(files: Files) -> dict[str, str]:
    return {name: text for name, text in files.texts.items() if name not in (CONFIG, CERTIFICATES, *_LOOKUPS)}


def _lookup_commands(path: str, old: str, new: str) -> tuple[list[str], list[str]]:
    """The commands that add or change entries, and those that remove entries."""
    kind, before, after = "map" if path.endswith(".map") else "acl", set(old.splitlines()), set(new.splitlines())
    _require(all(map(_PLAIN_ENTRY.fullmatch, before ^ after)))
    gone, come = ({line.partition(" ")[0]: line for line in sorted(s)} for s in (before - after, after - before))
    additions = [f"{'set' if key in gone else 'add'} {kind} {path} {line}" for key, line in come.items()]
    return additions, [f"del {kind} {path} {key}" for key in gone if key not in come]


def _certificate_commands(loaded: Loaded, files: Files, path: str) -> tuple[list[str], list[str], dict[str, int], int]:
    """The commands that add and that remove certificates, and the new values of `lines` and `last_line`."""
    wanted, folder = files.texts[CERTIFICATES].splitlines(), path.rpartition("/")[0]
    new = [line for line in wanted if line not in loaded.lines]
    numbers = {**loaded.lines, **{line: number for number, line in enumerate(new, loaded.last_line + 1)}}
    # Among several certificates for one host, the order of the lines decides, and a command can only append a line.
    last_of: dict[str, int] = {}
    for line in wanted:
        for host in line.split()[1:]:
            _require(last_of.get(host, 0) <= numbers[line])
            last_of[host] = numbers[line]
    additions = [
        command
        for name in sorted(files.certificates.keys() - loaded.files.certificates.keys())
        for command in _new_certificate(f"{folder}/{name}", files.certificates[name])
    ]
    additions += [_with_payload(f"add ssl crt-list {path}", line) for line in new]
    removals = [f"del ssl crt-list {path} {line.split()[0]}:{numbers[line]}" for line in numbers.keys() - wanted]
    unused = loaded.files.certificates.keys() - files.certificates.keys()
    removals += [f"del ssl cert {folder}/{name}" for name in sorted(unused)]
    return additions, removals, {line: numbers[line] for line in wanted}, loaded.last_line + len(new)


def _new_certificate(path: str, pem: str) -> Iterator[str]:
    yield f"new ssl cert {path}"
    yield _with_payload(f"set ssl cert {path}", pem.strip())
    yield f"commit ssl cert {path}"


def _with_payload(command: str, payload: str) -> str:
    """An empty line ends the payload."""
    _require(len(payload) <= _MAX_PAYLOAD_BYTES and "\n\n" not in payload)
    return f"{command} <<\n{payload}\n"
