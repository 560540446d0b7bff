"""Makes a project from a seed and features.yaml. Pure."""

from __future__ import annotations

import functools
import json
import os
import random
import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from kybern.document import Document

_SERVICES = ("alpha", "beta", "gamma")
_CHANCE = 0.3
_OPTIONAL_KEY_CHANCE = 0.7
# Docker refuses a service whose text matches both expressions of a pair, or its containers would race.
_CONFLICTS = (
    ("network_mode", '"(ports|expose|hostname|links|dns|extra_hosts|mac_address|sysctls)"'),
    ("REPLICATED", '"(ports|container_name|network_mode|mac_address)"'),
    ('"read_only": true', '"(configs|secrets|volumes_from)"'),
    ("volumes_from", '"content"|"environment": "WORD"'),
    ("EXIT", "post_start"),
    ("SICKLY", "EXIT|disable"),
    ('"user": "(1000|app)|declaring', '"[ug]id"'),
)
# Others depend on the first service, so it keeps running, once, on a network of its own.
_NOT_FOR_THE_FIRST = re.compile("OTHER_|EXIT|REPLICATED|profiles|network_mode|disable|SICKLY")


@dataclass(frozen=True)
class Generated:
    """A project before or after its edit, the service that crashes, and the service that the edit changes."""

    document: Document
    files: dict[str, str]
    crashing: str
    changing: str

    @property
    def name(self) -> str:
        return str(self.document["name"])

    @property
    def services(self) -> dict[str, Document]:
        return dict(self.document["services"])

    def without(self, keys: Collection[str]) -> Generated:
        """The project without these keys of its services."""
        services = {name: {k: v for k, v in each.items() if k not in keys} for name, each in self.services.items()}
        return replace(self, document={**self.document, "services": services})

    def network_sharers(self, service: str) -> set[str]:
        """The service, and those that have the same network namespace because of `network_mode: service:`."""
        guests = {name for name, each in self.services.items() if each.get("network_mode", "").startswith("service:")}
        sharers = {_SERVICES[0], *guests}
        return sharers if service in sharers else {service}

    def write(self, folder: Path) -> None:
        for name, text in {**self.files, "compose.yaml": yaml.safe_dump(self.document)}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
            if match := re.search(r"\.([0-7]{3})-(\d+)-(\d+)$", name):
                (folder / name).chmod(int(match[1], 8))
                os.chown(folder / name, int(match[2]), int(match[3]))


@functools.cache
def features() -> dict[str, list[Document]]:
    """The choices of each feature."""
    return dict(yaml.safe_load(Path(__file__).with_name("features.yaml").read_text()))


def generate(seed: int, only: Collection[str] = (), *, edited: bool = False) -> Generated:
    """The project of a seed. With `only`, its services have those features and no others."""
    chance = random.Random(seed)
    names = _SERVICES[: chance.choice((2, 2, 3))]
    crashing, changing = chance.choice(names), chance.choice(names)
    document: Document = {"name": f"p{seed}", "services": {}}
    files: dict[str, str] = {}
    for index, name in enumerate(names):
        port = 11000 + seed % 2000 * 8 + index
        revision = 2 if edited and name == changing else 1
        values = {"NAME": name, "PORT": port, "PUBLIC": port + 4, "PROJECT": f"p{seed}", "OTHER": names[0]}
        text = json.dumps(_service(chance, only, first=not index))
        for word, value in {**values, "REVISION": revision, "INDEX": index}.items():
            text = text.replace(f"{word}_", str(value))
        service = json.loads(text)
        # Docker 20.10 takes the other service's tmpfs for a volume, and does not find that volume.
        if '"type": "tmpfs"' in json.dumps(document["services"].get(names[0])):
            service.pop("volumes_from", None)
        files |= service.pop("files", {})
        document = _merged(document, service.pop("top", {}))
        # A file can be included only once.
        del document.get("include", [])[1:]
        document = _merged(document, {"services": {names[0]: service.pop("other", {})}})
        document["services"][name] = {key: value for key, value in service.items() if value is not None}
    return Generated(document, files, crashing, changing)


def _service(chance: random.Random, only: Collection[str], *, first: bool) -> Document:
    environment = {word: f"{word}_" for word in ("NAME", "PORT", "PUBLIC", "REVISION")}
    service: Document = {"image": "compare/plain:1", "restart": "always", "environment": environment}
    # Otherwise the later feature of a conflict would always lose.
    for feature in chance.sample(list(features()), len(features())):
        if not (feature in only if only else chance.random() < _CHANCE):
            continue
        choice = _thinned(chance.choice(features()[feature]), chance)
        text = json.dumps(candidate := _merged(service, choice))
        conflict = any(re.search(one, text) and re.search(other, text) for one, other in _CONFLICTS)
        if not conflict and not (first and _NOT_FOR_THE_FIRST.search(text)):
            service = candidate
    return service


def _thinned(value: Any, chance: random.Random) -> Any:
    """The value without some of its optional keys."""
    if isinstance(value, dict):
        kept = [key for key in value if not key.endswith("~") or chance.random() < _OPTIONAL_KEY_CHANCE]
        return {key.removesuffix("~"): _thinned(value[key], chance) for key in kept}
    return [_thinned(item, chance) for item in value] if isinstance(value, list) else value


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merged(old.get(key), value) for key, value in new.items()}
    if isinstance(old, list) and isinstance(new, list):
        return old + [item for item in new if item not in old]
    return new
