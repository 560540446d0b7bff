"""A project as manifests: what the conversion gives, and what the history keeps. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from cli.compose import naming
from cli.compose.convert.service import (
    tasks,
)
from cli.compose.convert.service.build import Build
from cli.compose.convert.service.tasks import Task
from cli.compose.convert.storage.model import DataFolder, Origin
from cli.compose.mounted import Record
from cli.compose.notes import Note
from kybern.document import Document

HEALTHY = "service_healthy"
COMPLETED = "service_completed_successfully"
STARTED = "service_started"


@dataclass(frozen=True)
class Workload:
    """A service's workload manifest. `after` has the condition of `depends_on` for each dependency's DNS label."""

    document: Document
    after: Mapping[str, str]
    # The paths in the container at which the Compose file has a bind mount.
    binds: Sequence[str] = ()
    tasks: Sequence[Task] = ()

    @property
    def cron_jobs(self) -> list[Document]:
        """The CronJob manifests of the service's scheduled tasks."""
        return [tasks.cron_job(self.document, task) for task in self.tasks]


@dataclass(frozen=True)
class ConvertedProject:
    """A project as manifests. `workloads` are in start order, and `shared` has all objects that precede them."""

    project: str
    namespace: str
    shared: Sequence[Document]
    workloads: Sequence[Workload]
    notes: Sequence[Note]
    # The services that are left out because they have a security restriction that cannot be converted.
    refused: Sequence[str] = ()
    # The kind and name of each object that the file declares `external`: it is used, but not created.
    external: frozenset[tuple[str, str]] = frozenset()
    # The images to build and push first.
    builds: Sequence[Build] = ()
    # The services that have no workload, the refused ones included.
    left_out: frozenset[str] = frozenset()
    # What each bind-mounted file and folder is converted to, such as a claim or a ConfigMap.
    record: Record = field(default_factory=Record)
    # By claim, the folder or Docker volume that fills it if the claim does not exist yet.
    origins: Mapping[str, Origin] = field(default_factory=dict)
    # By claim, the folder on this computer whose later changes may be copied into it.
    folders: Mapping[str, DataFolder] = field(default_factory=dict)
    # The DNS labels of all services in the file, and of those among them whose profiles are not active.
    services: frozenset[str] = frozenset()
    inactive: frozenset[str] = frozenset()
    # The claims of the file's named volumes, by key.
    volumes: Mapping[str, str] = field(default_factory=dict)
    # By claim, the name of the volume that it stands for, as in `Record.volumes`. It covers only mounted volumes.
    names: Mapping[str, str] = field(default_factory=dict)
    # By claim, the other names that it could have had, depending on how the file wrote its volume's name.
    spellings: Mapping[str, Sequence[str]] = field(default_factory=dict)
    # The claims of volumes that are external or have a `name`, which is how projects share a volume.
    shared_volumes: frozenset[str] = frozenset()
    # The claims that `--rename` has given to a volume of another name, as in `Record.renamed`.
    renamed: tuple[str, ...] = ()
    # As `Storage.on_every_node`.
    on_every_node: Mapping[str, str] = field(default_factory=dict)
    # The kind and name of the shared objects that stay as the cluster has them, because the command does not name their
    # services.
    kept: frozenset[tuple[str, str]] = frozenset()
    # As `SiteFiles.rehashed`.
    rehashed: frozenset[tuple[str, str]] = frozenset()
    # By service, the services whose new containers make it restart, and those that make it get new ones too.
    restarts_with: Mapping[str, frozenset[str]] = field(default_factory=dict)
    recreated_with: Mapping[str, frozenset[str]] = field(default_factory=dict)

    @property
    def network_labels(self) -> list[str]:
        """The labels that the namespace needs in order to be on the project's shared networks."""
        keys = {key for document in self.shared for key in document["metadata"].get("labels", ())}
        return sorted(key for key in keys if key.startswith(naming.SHARED_NETWORK))

    def manifests(self) -> list[Document]:
        """Return all manifests, in the order in which to apply them."""
        return [*self.shared, *(each for w in self.workloads for each in (w.document, *w.cron_jobs))]
