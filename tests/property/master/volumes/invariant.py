"""Checks that every row which is owed is on a disk, and that each live row is in use or named by a finding."""

from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.explain import replication
from kybern.findings import Ref
from kybern.formats.trash import FOLDER, entries_in
from tests.property.master.volumes.edges import names_in
from tests.property.master.volumes.ledger import listed
from tests.property.master.volumes.store import node_of, record_of

# These findings ask a person to choose between the copies of a volume.
_CHOICES = ("VolumeDisputed", "VolumeUnavailable")


def check_existence(rig):
    """This holds at every moment. A backup excuses nothing, because the manual promises the trash as well."""
    assert not rig.history.violations, rig.history.violations[0]
    lost = rig.ledger.owed()
    for machine in rig.machines.values():
        for directory, _ in machine.directories():
            lost.difference_update(names_in(directory))
    assert not lost, f"row lost: no disk has {listed(lost)} any more"


def unused(rig):
    """The live rows that no claim's volume and no running container has."""
    files = rig.ledger.live()
    claims = {claim["metadata"]["uid"] for claim in rig.client.stored(PERSISTENT_VOLUME_CLAIMS)}
    for volume in rig.client.stored(PERSISTENT_VOLUMES):
        if volume["spec"]["claimRef"].get("uid") in claims and (machine := rig.machines.get(node_of(volume))):
            files.difference_update(names_in(machine.path(path_in(volume["spec"]))))
    for machine in rig.machines.values():
        for container in machine.containers.values():
            files.difference_update(*(names_in(mount.directory) for mount in container.mounts))
    return files


async def hidden(rig):
    """By live row that is neither in use nor named by a finding, where it is. All agents must run."""
    files, places = unused(rig), dict[str, str]()
    for name, machine in rig.machines.items():
        causes = " ".join(finding.cause for finding in await rig.live_agents[name].findings()) if files else ""
        for directory, copy in machine.directories():
            if _is_named(directory, causes) or (copy and (_is_named(copy, causes) or _is_offered(rig, machine, copy))):
                files.difference_update(names_in(directory))
            places |= dict.fromkeys(names_in(directory), str(directory))
    return {name: places.get(name) for name in sorted(files)}


def _is_named(path, causes):
    shown = str(path).replace("_replicated/data/", "_replicated/")
    if (trash := path.parents[1]).name != FOLDER:
        return f"{shown}," in causes or f"{shown}." in causes
    # The finding names the first entry, and the folders of the others.
    is_set_aside = any(entry.data == path and not entry.is_deleted for entry in entries_in(trash))
    return is_set_aside and (f": {path.name}." in causes or shown.rsplit("/", 2)[0] in causes)


def _is_offered(rig, machine, copy):
    return any(
        finding.reason in _CHOICES
        for record in filter(None, map(record_of, rig.client.all(PERSISTENT_VOLUMES)))
        if machine.path(record.folder) == copy and machine.name in record.nodes
        for finding in replication.findings(record, Ref("PersistentVolume", copy.name), rig.live_agents)
    )


async def check_early_purges_are_findings(rig):
    for name, claims in rig.trash_promises.early.items():
        causes = " ".join(finding.cause for finding in await rig.live_agents[name].findings_of_purges())
        for claim in claims:
            assert claim in causes, f"silent purge: no finding of {name} names {claim}"
