"""What an administrator does to a project's namespace: edits by hand, backups, restores, exports and imports."""

import base64

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from tests.property.master.promises.checker import POD_SECURITY, RESERVED
from tests.property.master.promises.files import HOSTS, REMOVED_USER
from tests.property.master.promises.judge import PIN

_USERS = "by-hand"
_ASKS_FOR_PASSWORD = {
    "nginx.ingress.kubernetes.io/auth-type": "basic",
    "nginx.ingress.kubernetes.io/auth-secret": _USERS,
}
# `files.PASSWORD`, as `htpasswd -s` writes it.
_HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="


def _list_of(*users):
    return {"data": {"auth": base64.b64encode("".join(f"{user}:{_HASH}\n" for user in users).encode()).decode()}}


class Administrator:
    def __init__(self, world, judge, rng, owner):
        self._world, self._judge, self._rng, self._owner = world, judge, rng, owner
        # The namespace of the last backup.
        self._backed_up = ""
        # For each export, who had access then; or None if it has failed.
        self._exports = []
        self._imports = 0

    @property
    def _namespace(self):
        return self._owner.namespace

    def _view(self):
        return self._world.view(self._namespace)

    async def _check_edit(self, operation):
        await self._judge.check(operation, await self._world.settle(), self._namespace)

    # --- edits by hand

    async def add_password(self):
        api, view = self._world.api, self._view()
        plain = [each for each in view.all("Ingress") if "auth-type" not in str(each["metadata"]["annotations"])]
        if not plain:
            return
        if view.get("Secret", _USERS) is None:
            secret = {"metadata": {"name": _USERS}, **_list_of("ada", REMOVED_USER)}
            await api.create(resources.SECRETS, secret, self._namespace)
        for ingress in plain:
            patch = {"metadata": {"annotations": _ASKS_FOR_PASSWORD}}
            await api.patch(resources.INGRESSES, ingress["metadata"]["name"], patch, self._namespace)
        await self._check_edit("a password by hand")

    async def remove_user(self):
        if self._view().get("Secret", _USERS):
            await self._world.api.patch(resources.SECRETS, _USERS, _list_of("ada"), self._namespace)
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
        await self._world.back_up(self._namespace)
        self._backed_up = self._namespace

    async def restore(self):
        if self._backed_up == self._namespace and self._view().workloads:
            await self._judge.check("a restore", await self._world.restore(self._namespace), self._namespace)

    async def export(self):
        if self._view().workloads:
            line = f"export {self._namespace} {{folder}}/export{len(self._exports)}"
            outcome = await self._world.namespace_command(line)
            await self._judge.check("an export", outcome, self._namespace)
            self._judge.check_scope("an export", outcome, self._namespace, ())
            self._exports.append(self._judge.known(self._namespace) if outcome.has_succeeded else None)

    async def _import(self, options):
        return await self._world.namespace_command(f"import {{folder}}/export{len(self._exports) - 1} {options}")

    async def import_into_use(self):
        if self._exports and self._exports[-1] and self._view().workloads:
            await self._judge.check("an import", await self._import(f"-n {self._namespace}"), self._namespace)

    async def import_copy(self):
        """A new namespace may be as open as the exported one was."""
        if self._exports and self._exports[-1]:
            self._imports += 1
            operation, name = "an import of a copy", f"{self._world.names.project}-import{self._imports}"
            outcome = await self._import(f"-n {name} --staging")
            await self._judge.check(operation, outcome, name, original=self._exports[-1])
            self._judge.check_tasks_rest(operation, name)
            self._judge.check_scope(operation, outcome, self._namespace, ())
