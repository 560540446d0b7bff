"""Plays a random history of one project, and checks the four promises after each operation.

docs/design/compose-plans.md states the promises. A command that refuses keeps all of them, so `Team.done` counts
what has succeeded, and the tests require that each kind of operation does.
"""

import asyncio
import os
import random
import re
from collections import Counter
from dataclasses import dataclass, field, replace
from unittest import mock

from kybern import struct
from kybern.admin.backups.restoring import namespace as restoring
from kybern.admin.backups.restoring.namespace_plan import Choice
from kybern.admin.compose.convert.service.pod_builder import ConvertOptions
from kybern.admin.compose.load.project import LoadOptions, load
from kybern.admin.compose.verbs.up import Applier, ApplyOptions
from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.cli.commands import backup_volume
from tests.property.master.promises import files
from tests.property.master.promises.checker import ALL_HOSTS, POD_SECURITY, RESERVED, Access, View
from tests.property.master.promises.files import PAGES, STAGING_HOST, File
from tests.property.master.promises.world import DAMAGE, CrashingAgent, ManagingConnection, commands_on
from tests.property.master.volumes import mixtures, scenario
from tests.property.master.volumes.cluster import SETTINGS, Traits
from tests.property.master.volumes.edges import names_in
from tests.property.master.volumes.tenants import LONG_TTL, Tenants
from tests.property.master.volumes.typed_commands import Owner, noting_operations

LENGTH = 9
STAGING, PIN = "staging", "backup.kybern.io/keep"
_SETTLE_SECONDS = 6
_BY_HAND = {"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "by-hand"}
_TRAITS = Traits(
    ("n1",), struct.replace(SETTINGS, volume_trash_ttl=LONG_TTL), has_replicas=False, nodes_leave=False,
    has_commands=True, has_deployments=True, agent=CrashingAgent,
)  # fmt: skip


@dataclass
class Outcome:
    """What a command has printed, and the store's states from before it until all has settled."""

    lines: list[str]
    states: list[dict[object, object]]
    notes: list[str] = field(default_factory=list)

    @property
    def has_succeeded(self):
        return not any(line.startswith(("error", "killed")) for line in self.lines)

    def says(self, *words):
        return any(word in text for text in (*self.lines, *self.notes) for word in words)


class Team(Tenants):
    """The people who work on a project: its owner, a colleague with an old checkout, and an administrator."""

    def __init__(self, rig, rng, folder):
        super().__init__(rig, rng, folder)
        self.namespace, self._checkout = "shop", folder / "checkout"
        self._checkout.mkdir()
        self._file = files.first_file(rng)
        self._earlier_files = list[File]()
        self._in_maintenance = False
        # By namespace and role, the access and the passwords that a service had when it last existed.
        self._known = dict[tuple[str, str], tuple[set[Access], set[str]]]()
        self._pinned = ""
        self._was_damaged, self._is_plain = False, True
        # The rows from before the last release that followed a working one, while it is certain which release that is.
        self._safe_rows: set[str] | None = None
        self.violations, self.done = list[str](), Counter[str]()

    def _view(self, namespace="", state=None):
        return View(state or self._client.states[-1], namespace or self.namespace)

    def _violate(self, promise, operation, text):
        self.violations.append(f"{promise}: after {operation}, {text}")
        self._history.tell(f"VIOLATION {self.violations[-1]}")

    # --- typing

    async def _type(self, line, file=None, *, project="", variables=None, may_be_killed=True):
        """`line` is a command line, or a function that does the work of one."""
        (file or self._file).write(self._checkout)
        self._history.tell(f"    {file or self._file} {variables or ''}")
        values = {"ADMIN_PASSWORD": "secret", "MAINTENANCE": str(self._in_maintenance).lower(), **(variables or {})}
        owner, first = Owner(self._rig, self._checkout, project or self.namespace), len(self._client.states) - 1
        is_killed = may_be_killed and self._rng.random() < 0.1
        connection = ManagingConnection(self._rig, "kill" if is_killed else "", self._rng.randint(1, 14))
        values = {name: value for name, value in values.items() if value}
        with mock.patch.dict(os.environ, values), commands_on(self._rig.clock):
            if callable(line):
                lines = await owner.work(line, connection)
            else:
                lines = await owner.type(f"-f {self._checkout}/compose.yaml {line}", connection)
        self._history.tell(f"    notes: {[note.text for note in owner.notes]}")
        await asyncio.sleep(_SETTLE_SECONDS)
        return Outcome(lines, self._client.states[first:], [note.text for note in owner.notes])

    def _kubectl(self):
        connection = ManagingConnection(self._rig)
        connection.executing = 1
        return connection

    # --- the promises

    def _check(self, operation, outcome, *, applied=None, names=None, namespace="", parent=""):
        """`applied` is the file that the user has asked for, and `names` are the roles that the command is about."""
        namespace = namespace or self.namespace
        self.done[operation] += outcome.has_succeeded
        self._check_access(operation, outcome, applied, namespace, parent)
        if names is not None:
            before, after = self._view(state=outcome.states[0]), self._view()
            for role in before.workloads.keys() - names:
                if role not in after.workloads or after.all_of(role) != before.all_of(role):
                    self._violate("scope", operation, f"{role} has changed")
        claim = self._view().get("PersistentVolumeClaim", "rows")
        if self._pinned and claim and claim["metadata"]["annotations"].get(PIN) != self._pinned:
            self._pinned = ""
            self._violate("rows", operation, "the owner's backup is no longer kept")
        if outcome.says("back at the previous") and self._is_damaged() and not self._was_damaged:
            self._violate("rows", operation, "the old release runs on damaged rows")

    def _check_access(self, operation, outcome, applied, namespace, parent):
        view = self._view(namespace)
        access, passwords = view.access(), view.passwords()
        for role in view.workloads:
            own = {each for each in access if each.role == role}
            known = self._known.get((namespace, role)) or self._known.get((parent, role))
            # A copy may have the hosts that its owner gives it, with all restrictions of the original.
            known = self._known.get((parent, role), known) if namespace == STAGING else known
            had, had_password = known or (own, set())
            for gained in sorted(own - had, key=lambda each: (each.who != "a stranger", each)):
                if why := _why_wrong(gained, applied, had_password, outcome):
                    self._violate("access", operation, f"{gained.who} gets {gained.page} of {role}{why}")
                    break
            self._known[namespace, role] = own, {page for each, page in passwords if each == role}
        if lost := self._view(state=outcome.states[0]).rules - self._view().rules:
            self._violate("access", operation, f"the namespace has lost {min(lost)}")

    def _check_requests(self, operation, outcome, hosts):
        """The sites that worked before an update must answer at each moment of it, and afterwards."""
        views = [self._view(state=state) for state in outcome.states]
        for host in (host for host in hosts if views[0].visit(host) == "served"):
            failures = {view.visit(host) for view in views} - {"served", "held"}
            if failures and not outcome.says("requests to"):
                self._violate("requests", operation, f"a visitor gets: {min(failures)}")
                return

    def _database(self):
        containers = (each for machine in self._rig.machines.values() for each in machine.containers.values())
        mounts = (mount for each in containers for mount in each.mounts)
        return next((set(names_in(m.directory)) for m in mounts if m.database == f"{self.namespace}:/rows"), set())

    def _is_damaged(self):
        return DAMAGE in self._database()

    def _works(self, but=()):
        view = self._view()
        return bool(view.workloads) and all(
            len(view.ready_pods(role)) == len(view.pods(role)) == 1 for role in view.workloads if role not in but
        )

    async def step(self, operation):
        self._was_damaged = self._is_damaged()
        self._history.tell(f"--- {operation.__name__}")
        await operation(self)

    # --- the owner's edits

    async def up(self, operation, file, options=None, variables=None):
        waits = self._rng.choice(["-d", "-d", "--wait --wait-timeout 12", "--atomic --wait-timeout 12"])
        before, worked, rows = self._file, self._works(), self._database()
        outcome = await self._type(f"up {waits if options is None else options}", file, variables=variables)
        is_refused = outcome.says("nothing was changed")
        if not is_refused and operation != "an old checkout":
            self._earlier_files.append(before)
            self._file = file
        self._check(operation, outcome, applied=None if outcome.says("back at the previous") else file)
        if (
            worked
            and not file.crashes
            and not outcome.says("killed")
            and file.db == before.db
            and not self._in_maintenance
        ):
            hosts = [host for host in ALL_HOSTS if host in file.hosts or host not in files.HOSTS]
            self._check_requests(operation, outcome, hosts)
        if operation != "a release" or outcome.says("killed", "back at the previous"):
            self._safe_rows = self._safe_rows if operation in ("an edit", "maintenance") and self._is_plain else None
        elif worked and not is_refused and self._is_plain and rows and DAMAGE not in rows:
            self._safe_rows = {name for name in rows if name.startswith("w")}
        if outcome.says("killed") or operation == "an old checkout":
            self._is_plain, self._safe_rows = False, None
        elif outcome.has_succeeded and self._works():
            self._is_plain = True
        return outcome

    async def begin(self):
        self._client.put(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})
        outcome = await self._type("up --wait", may_be_killed=False)
        self._check("the first up", outcome, applied=self._file)
        await self.back_up()

    async def release(self):
        await self.up("a release", files.release(self._file, self._rng))

    async def edit(self):
        await self.up("an edit", self._rng.choice(files.ACCESS_EDITS)(self._file, self._rng))

    async def change_port(self):
        await self.up("a new port", files.listen_elsewhere(self._file, self._rng))

    async def start_profile(self):
        outcome = await self._type("--profile tools up -d stats")
        self._check("up of a profile", outcome, applied=self._file, names={"stats"})

    async def switch_maintenance(self):
        self._in_maintenance = not self._in_maintenance
        await self.up("maintenance", self._file, "-d")

    async def rename_service(self):
        if old := self._file.db:
            new = "postgres" if old == "db" else "db"
            await self.up("a service's rename", replace(self._file, db=new), f"-d --rename {old}={new}")

    # --- commands that are about one service, typed in a checkout that differs in another

    def _other_checkout(self):
        edit = self._rng.choice([*files.ACCESS_EDITS, files.listen_elsewhere, lambda file, _: file])
        return edit(self._file, self._rng), self._rng.choice([{"DATABASE": "scratch"}, {"MAINTENANCE": "false"}, {}])

    async def run(self):
        file, variables = self._other_checkout()
        view = self._view()
        stopped = {role for role, workload in view.workloads.items() if not workload["spec"]["replicas"]}

        async def work(client, output):
            project = load(LoadOptions([self._checkout / "compose.yaml"], name=client.project, environment=os.environ))
            options = ApplyOptions(services=["web"], idle=["web"], like_up=True)
            await Applier(client, options, output).apply(project, ConvertOptions())

        self._history.tell("$ run web")
        outcome = await self._type(work, file, variables=variables)
        self._check("run", outcome, applied=file, names=stopped - {"web"})
        self._safe_rows = self._safe_rows if self._is_plain and "web" in view.workloads else None

    async def up_service(self):
        file, variables = self._other_checkout()
        if file.db:
            outcome = await self._type(f"up -d {file.db}", file, variables=variables)
            self._check("up SERVICE", outcome, applied=file, names={"db"})
            self._is_plain, self._safe_rows = False, None

    # --- a colleague's mistakes

    async def use_old_checkout(self):
        file = self._rng.choice([files.for_development(self._file), *self._earlier_files[-1:]])
        await self.up("an old checkout", replace(file, db=self._file.db), "-d")

    async def forget_variable(self):
        if self._rng.random() < 0.5:
            await self.take_down()
        await self.up("up without a variable", self._file, "-d", {"ADMIN_PASSWORD": ""})

    # --- the other verbs

    async def take_down(self):
        outcome = await self._type("--profile tools down")
        if outcome.says("namespace/") and outcome.has_succeeded:
            # A project without data has ended, and the next one has nothing to do with it.
            self._known = {key: each for key, each in self._known.items() if key[0] != self.namespace}
        self._check("down", outcome)
        self._is_plain, self._safe_rows = False, None

    async def stop_and_start(self):
        for verb in ("stop", "start"):
            self._check(verb, await self._type(verb, may_be_killed=False))

    async def roll_back(self):
        self._check("a rollback", await self._type("up --rollback -d"))
        self._is_plain, self._safe_rows = False, None

    async def roll_back_with_data(self):
        outcome = await self._type("up --rollback --with-data -d")
        self._check("a rollback with data", outcome)
        if self._safe_rows is not None and not outcome.says("killed"):
            self.done["a rollback to known rows"] += 1
            if not outcome.has_succeeded:
                self._violate("rows", "a release", "there is no backup to return to")
            elif self._is_damaged() or not self._works(but={"stats"} if outcome.says("stats stays stopped") else ()):
                self._violate("rows", "a rollback with data", "a release that never worked is back")
            elif self._safe_rows - self._database():
                self._violate("rows", "a rollback with data", "rows from before the last release are gone")
        self._is_plain, self._safe_rows = False, None

    async def copy(self):
        outcome = await self._type(f"up -d --copy-from {self.namespace}", project=STAGING, may_be_killed=False)
        self._check("a copy", outcome, namespace=STAGING, parent=self.namespace, applied=self._file)
        if any(not task["spec"].get("suspend") for task in self._view(STAGING).all("CronJob")):
            self._violate("scope", "a copy", "it runs production's tasks")
        if outcome.has_succeeded and self._file.hosts and not self._in_maintenance:
            line = f"up -d --https {'front' if self._file.has_front else 'web'}={STAGING_HOST}"
            outcome = await self._type(line, project=STAGING, may_be_killed=False)
            self._check("a copy's host", outcome, namespace=STAGING, parent=self.namespace, applied=self._file)

    async def rename_project(self):
        old, new, view = self.namespace, f"{self.namespace}x", self._view()
        served = [host for host in files.HOSTS if view.visit(host) == "served" and host in self._file.hosts]
        variables = self._rng.choice([{}, {}, {"ADMIN_PASSWORD": ""}])
        outcome = await self._type(f"up -d --rename-from {old}", project=new, variables=variables, may_be_killed=False)
        self._check("a rename", outcome, namespace=new, parent=old, applied=self._file)
        if outcome.has_succeeded:
            self.namespace, self._pinned, self._is_plain, self._safe_rows = new, "", False, None
            if any(self._view().visit(host) == "no route" for host in served):
                self._violate("requests", "a rename", "a visitor gets: no route")

    # --- the administrator

    async def add_password_by_hand(self):
        kubectl, view = self._kubectl(), self._view()
        plain = [each for each in view.all("Ingress") if "auth-type" not in str(each["metadata"]["annotations"])]
        if plain and view.get("Secret", "by-hand") is None:
            await kubectl.create(resources.SECRETS, {"metadata": {"name": "by-hand"}}, self.namespace)
        for ingress in plain:
            patch = {"metadata": {"annotations": _BY_HAND}}
            await kubectl.patch(resources.INGRESSES, ingress["metadata"]["name"], patch, self.namespace)
        self._check("a password by hand", Outcome([], self._client.states[-1:]))

    async def reserve_hosts(self):
        if self._is_there():
            metadata = {"annotations": {RESERVED: ",".join(files.HOSTS)}, "labels": {POD_SECURITY: "baseline"}}
            await self._kubectl().patch(resources.NAMESPACES, self.namespace, {"metadata": metadata})

    async def back_up(self):
        if self._view().get("PersistentVolumeClaim", "rows") and self._works():
            await self.terminal.volume_command("backup", backup_volume.run_backup, ["rows"], namespace=self.namespace)
        await self.save_state()

    async def pin_backup(self):
        if self._view().get("PersistentVolumeClaim", "rows") and (backups := self._backups()):
            self._pinned = backups[0][0].id
            patch = {"metadata": {"annotations": {PIN: self._pinned}}}
            await self._kubectl().patch(PERSISTENT_VOLUME_CLAIMS, "rows", patch, self.namespace)

    async def restore(self):
        """Restore a namespace that is in use, as for a ConfigMap that somebody has deleted."""
        if not self._view().workloads:
            return

        async def work(client, output):
            await restoring.restore(client.api, self.source(), Choice(name, name, "", foreign=False), output.line)

        name, first = self.namespace, len(self._client.states) - 1
        self._history.tell("$ backup restore --namespace")
        lines = await Owner(self._rig, self._checkout, name).work(work, self._kubectl())
        await asyncio.sleep(_SETTLE_SECONDS)
        self._check("a restore", Outcome(lines, self._client.states[first:]))
        if len([each for each in self._view().all("StatefulSet") if "'db:" in str(each["spec"])]) > 1:
            self._violate("rows", "a restore", "the database runs twice")
            raise EndOfHistoryError


class EndOfHistoryError(Exception):
    """The project is in a state about which the promises say nothing."""


def _why_wrong(gained, applied, had_password, outcome):
    """Empty if the user's own file opens it, and the command has said so."""
    if applied is None or gained.page == "its own login":
        return ", which no file has asked for"
    is_for_users = gained.who == "a removed user" and "bob" in applied.users
    if gained.page in PAGES and gained.role != "stats" and not is_for_users:
        is_entry = gained.role == ("front" if applied.has_front else "web")
        if is_entry and applied.protects(gained.page) and not outcome.says("leads to the same pages"):
            return ", which the file protects"
        is_own_port = applied.web_is_published and applied.hosts
        if gained.page in had_password and not applied.says_false and not is_own_port:
            return ", whose password nobody has given up"
    is_printed = outcome.says("is now open to") or not outcome.has_succeeded or is_for_users
    return "" if is_printed or gained.role == "stats" else ", which the command has not said"


OPERATIONS = {
    Team.release: 8, Team.edit: 8, Team.change_port: 1.5, Team.start_profile: 1, Team.switch_maintenance: 2,
    Team.rename_service: 1.5, Team.run: 3, Team.up_service: 2, Team.use_old_checkout: 2.5, Team.forget_variable: 1,
    Team.take_down: 1.5, Team.stop_and_start: 0.5, Team.roll_back: 4, Team.roll_back_with_data: 5, Team.copy: 1.5,
    Team.rename_project: 1, Team.add_password_by_hand: 1.5, Team.reserve_hosts: 1.5, Team.back_up: 1,
    Team.pin_backup: 1, Team.restore: 3,
}  # fmt: skip
_MIXTURE = replace(mixtures.COMPOSE, name="promises", actor=Team, traits=lambda _: _TRAITS)


def _crash_in(story):
    """The story has the traceback, and then lines that begin with a time."""
    return "crash: " + re.split(r"\n +\d+\.\d\d ", story)[0].strip().rpartition("\n")[2]


def play(seed):
    """Return the team, with the promises that were broken, and the history's story."""
    teams = []

    async def script(rig, team):
        teams.append(team)
        rng = random.Random(seed)
        await team.begin()
        for operation in rng.choices(list(OPERATIONS), list(OPERATIONS.values()), k=LENGTH):
            await team.step(operation)
            for machine in rig.machines.values():
                rig.commit_on(machine)

    try:
        with noting_operations():
            story = "\n".join(scenario.play(seed, script, _MIXTURE).story)
    except AssertionError as error:
        story = str(error)
        if "EndOfHistoryError" not in story:
            teams[0].violations.append(story.partition("\n")[0] if "Traceback" not in story else _crash_in(story))
    return teams[0], story
