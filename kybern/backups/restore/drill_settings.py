"""Computes the settings for a drill: a restored cluster that runs while the original may still exist. Pure.

Settings with which the drill would take addresses or load balancers from the original are withheld.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network

from kybern.api.records.nodes.node_network import is_public
from kybern.config import changes, paths, settings
from kybern.config.loading import to_builtins
from kybern.config.models import Cluster
from kybern.document import Document
from kybern.struct import replace

# The settings that a drill must not use: the addresses that machines announce on their network, and the cloud provider,
# which manages the original's load balancers.
_ADDRESSES = ("virtual_address", "load_balancer_addresses")
_WITHHELD = (*_ADDRESSES, "cloud_provider")


@dataclass(frozen=True, slots=True)
class DrillSettings:
    """The settings of a restored cluster during its drill, with notes for the user.

    `base` goes into the configuration files and `stored` into the ConfigMap. `withheld` is applied when the drill ends.
    """

    base: Cluster
    stored: Document
    withheld: Document
    notes: list[str]


def for_drill(base: Cluster, stored: Document, destination: str, networks: Sequence[IPv4Network]) -> DrillSettings:
    """Adapt the original cluster's settings for a drill whose first master is on these networks.

    Raises:
        ValueError: naming a setting that is not valid.
    """
    original, defaults = settings.overlay(base, settings.known(stored)), Cluster()
    given_out, withheld, notes = changes.given_out(original), {}, []
    for name in _WITHHELD:
        value = getattr(original, name)
        ranges = [net for net in given_out.get(name, ()) if isinstance(net, IPv4Network)]
        if not (given_out[name] if name in _ADDRESSES else value):
            continue
        base, stored = replace(base, **{name: getattr(defaults, name)}), paths.without(stored, [name])
        shown = ",".join(value) if isinstance(value, list) else value
        if all(any(net.subnet_of(network) for network in networks) for net in ranges):
            withheld[name] = to_builtins(value)
            notes.append(f"the setting {name}={shown} comes back when the drill ends")
        else:
            notes.append(f"the setting {name}={shown} is left out, because this machine is on another network")
    if original.public_address_of:
        base, stored = replace(base, public_address_of={}), paths.without(stored, ["public_address_of"])
        notes.append("the setting public_address_of is left out, because it is about the original's machines")
    if original.public_addresses == "auto" and not all(map(is_public, original.stated_addresses.values())):
        stored = paths.with_value(stored, ["public_addresses"], "never")
        notes.append(
            "published ports stay closed at public addresses, as on some of those machines; "
            "`kybern config set public_addresses=auto` opens them"
        )
    stored = paths.with_value(stored, ["volume_backup", "destination"], destination) | {"drill": True}
    settings.overlay(base, settings.known(stored))
    return DrillSettings(base, stored, withheld, notes)
