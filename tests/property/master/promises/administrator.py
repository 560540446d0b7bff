"""What an administrator does to a project's namespace: edits by hand, backups, restores, exports and imports."""

import base64
import itertools
import shutil
from pathlib import Path
from typing import NamedTuple

import yaml

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.property.master.promises.checker import POD_SECURITY, RESERVED
from tests.property.master.promises.files import HOSTS, REMOVED_USER
from tests.property.master.promises.judge import BY_HAND, PIN, Known

_ASKS_FOR_PASSWORD = {
    "nginx.ingress.kubernetes.io/auth-type": "basic",
    "nginx.ingress.kubernetes.io/auth-secret": BY_HAND,
}
# `files.PASSWORD`, as `htpasswd -s` writes it.
_HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="


class _Export(NamedTuple):
    folder: Path
    # Who had access to each role at that time, and which tasks ran.
    known: dict[str, Known]
    tasks: set[str]


def _list_of(*users):
    return {"data": {"auth": base64.b64encode("".join(f"{user}:{_HASH}\n" for user in users).encode()).decode()}}


class Administrator:
    def __init__(self, world, judge, rng, owner):
        self._world, self._judge, self._rng, self._owner = world, judge, rng, owner
        # The namespace of the last backup.
        self._backed_up = ""
        self._export: _Export | None = None
        self._numbers = itertools.count()

    @property
    def _namespace(self):
        return self._owner.namespace

    def _view(self):
        return self._world.view(self._namespace)

    async def _check_edit(self, operation):
        await self._judge.check_edit_by_hand(operation, await self._world.settle(), self._namespace)

    # --- edits by hand

    async def add_password(self):
        api, view = self._world.api, self._view()
        plain = [each for each in view.all("Ingress") if "auth-type" not in str(each["metadata"]["annotations"])]
        if not plain:
            return
        if view.get("Secret", BY_HAND) is None:
            secret = {"metadata": {"name": BY_HAND}, **_list_of("ada", REMOVED_USER)}
            await api.create(resources.SECRETS, secret, self._namespace)
        for ingress in plain:
            patch = {"metadata": {"annotations": _ASKS_FOR_PASSWORD}}
            await api.patch(resources.INGRESSES, ingress["metadata"]["name"], patch, self._namespace)
        await self._check_edit("a password by hand")

    async def remove_user(self):
        if self._view().get("Secret", BY_HAND):
            await self._world.api.patch(resources.SECRETS, BY_HAND, _list_of("ada"), self._namespace)
            await self._check_edit("a user's removal by hand")

    async def reserve_hosts(self):
        if self._view().get("Namespace", self._namespace):
            hosts = ",".join(map(self._world.names.host, HOSTS))
            metadata = {"annotations": {RESERVED: hosts}, "labels": {POD_SECURITY: "baseline"}}
            await self._world.api.patch(resources.NAMESPACES, self._namespace, {"metadata": metadata})
            await self._check_edit("a reservation")

    async def pin_backup(self):
        if self._view().get("PersistentVolumeClaim", "rows") and (ids := await self._world.backups(self._namespace)):
            self._judge.pins[self._namespace] = ids[0]
            patch = {"metadata": {"annotations": {PIN: ids[0]}}}
            await self._world.api.patch(PERSISTENT_VOLUME_CLAIMS, "rows", patch, self._namespace)
            await self._check_edit("a pin")

    # --- bringing back what a namespace in use has lost

    async def back_up(self):
        await self._world.back_up_project(self._namespace)
        self._backed_up = self._namespace

    async def restore(self):
        """Often the reason is that somebody has deleted a route. Access is compared with that from before."""
        if self._backed_up != self._namespace or not (view := self._view()).workloads:
            return
        # Deleting the route of a longer path would itself open that path, through the route of the whole host.
        routes = [each for each in view.all("Ingress") if each["spec"]["rules"][0]["http"]["paths"][0]["path"] == "/"]
        if routes and self._rng.random() < 0.2:
            lost = self._rng.choice(routes)["metadata"]["name"]
            self._world.tell(f"$ kubectl delete ingress {lost}")
            await self._world.api.delete(resources.INGRESSES, lost, self._namespace)
        await self._judge.check("a restore", await self._world.restore_project(self._namespace), self._namespace)

    async def export(self):
        if (view := self._view()).workloads:
            folder = self._new_folder()
            outcome = await self._world.namespace_command(f"export {self._namespace} {folder}")
            await self._judge.check("an export", outcome, self._namespace)
            self._judge.check_scope("an export", outcome, self._namespace, ())
            if outcome.has_succeeded:
                self._export = _Export(folder, self._judge.known(self._namespace), view.running_tasks())

    async def import_into_use(self):
        """An import overwrites nothing, so the administrator first takes the manifests of what exists out."""
        if self._export is None or not (view := self._view()).workloads:
            return
        folder = shutil.copytree(self._export.folder, self._new_folder())
        for file in folder.glob("manifests/**/*.yaml"):
            document = yaml.load(file.read_text(), yaml.CSafeLoader)
            if document["kind"] != "Namespace" and view.get(document["kind"], document["metadata"]["name"]):
                file.unlink()
        outcome = await self._world.namespace_command(f"import {folder} -n {self._namespace}")
        await self._judge.check("an import", outcome, self._namespace)

    async def import_copy(self):
        """A new namespace may be as open as the exported one was."""
        if self._export is not None:
            operation, name = "an import of a copy", f"{self._world.names.project}-import{next(self._numbers)}"
            outcome = await self._world.namespace_command(f"import {self._export.folder} -n {name} --staging")
            await self._judge.check(operation, outcome, name, original=self._export.known)
            self._judge.check_tasks_rest(operation, outcome, name, self._export.tasks)
            self._judge.check_scope(operation, outcome, self._namespace, ())

    def _new_folder(self):
        return self._world.folder / f"export{next(self._numbers)}"
