"""Defines the calls that the user's computer can make with `kybern call NAME`, and their JSON arguments and results.

A call is a request that a `kybern cluster` command sends over SSH to the Kybern on one of the cluster's machines.
`cli.cluster.fleet.connection.calling` sends it, and `cli.cluster.call_handler` answers it.

The two sides may have different versions. So an argument or a result only ever gains fields, and a call whose meaning
changes gets a new name. The steps that replace keys are calls too, and are listed in `cli.cluster.keys.on_master`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from kybern.api.records.nodes.descriptions import Description
from kybern.struct import Frozen

Call = Literal[
    # Legacy (0.6.0): takes a list of features, and gives those that the machine has.
    "abilities",
    # Takes a `Listing`, and gives `Lists`.
    "list-objects",
    # Takes whether the token is for a master, and gives an `Invitation`.
    "invite",
    # Gives a `LogPosition`. It restarts the master's daemons, and fails while the store has a majority.
    "log-position",
    # Takes a DNS provider's name, and gives the Python packages that the master lacks for it.
    "missing-dns-packages",
    # Takes the master's own context in its kubeconfig, and gives `saved_keys.Keys`.
    "keys",
    # Waits until the masters have encrypted the store and purged it. Gives false if a user has chosen plain text.
    "until-encrypted",
    # Takes the master's own context in its kubeconfig, and gives the cluster's `Description` of the nodes.
    "described-nodes",
    # Takes a `Describing`, and gives each change of a Node as its name and a phrase.
    "describe-nodes",
]


class Listing(Frozen):
    """The argument of `list-objects`: the API paths to list, and the master's kubeconfig and context to use."""

    kubeconfig: str
    context: str
    paths: list[str]
    # The fields to leave out of each object, each as a section and a name, such as ("spec", "template").
    omit: list[tuple[str, str]] = []


class Describing(Frozen):
    """The argument of `describe-nodes`: the master's own context in its kubeconfig, and what to put in force."""

    context: str
    description: Description
    dry_run: bool = False


class Lists(Frozen):
    """The result of `list-objects`: for each path of a `Listing`, either its objects or an error message."""

    items: dict[str, list[Any]]
    errors: dict[str, str] = {}


@dataclass(frozen=True, slots=True)
class Invitation:
    """The arguments with which a machine joins: a master's address, the CA's fingerprint and a join token."""

    master: str
    ca: str
    token: str = field(repr=False)


class LogPosition(Frozen):
    """The last entry in the Raft log of a master's store."""

    term: int
    index: int
