"""The Compose commands of a project's owner, and of a colleague with another checkout. Each is one operation."""

from dataclasses import replace

from tests.property.master.promises import edits
from tests.property.master.promises.files import HOSTS, PASSWORD, STAGING_HOST, STATS_HOST, File
from tests.property.master.promises.judge import REFUSED, ROLLED_BACK
from tests.property.master.promises.world import DAMAGE

_KILL_ODDS = 0.1
# A whole update makes about so many writes.
_LAST_KILL_POINT = 14


class Owner:
    def __init__(self, world, judge, rng):
        self._world, self._judge, self._rng = world, judge, rng
        self.namespace = world.names.project
        self._staging = f"{self.namespace}-staging"
        self._file = edits.first_file(rng)
        self._earlier_files = list[File]()
        # A project keeps changing the same few things, so that one edit often undoes another.
        self._edit_weights = [rng.choice([1, 1, 6]) for _ in edits.EDITS]
        # The fields of the next release, once somebody has tried it with `run`.
        self._tried_release = dict[str, object]()
        self._in_maintenance = False
        # Whether the last apply was a whole one of the owner's file, and has worked.
        self._is_plain = True
        # The rows from before the last release that followed a working one, while it is certain which release that is.
        self._safe_rows: set[str] | None = None
        self._has_run_ahead = False

    def _view(self):
        return self._world.view(self.namespace)

    async def _type(self, line, file=None, *, project="", variables=None, may_be_killed=True):
        values = {"ADMIN_PASSWORD": PASSWORD, "MAINTENANCE": str(self._in_maintenance).lower(), **(variables or {})}
        kill_at = self._rng.randint(1, _LAST_KILL_POINT) if may_be_killed and self._rng.random() < _KILL_ODDS else 0
        project, file = project or self.namespace, file or self._file
        self._world.tell(
            f"$ -p {project} {line}    with {file} {'in maintenance ' * self._in_maintenance}{variables or ''}"
        )
        values = {name: value for name, value in values.items() if value}
        return await self._world.compose(project, line, file, values, kill_at)

    async def _check(self, operation, outcome, applied=None):
        await self._judge.check(operation, outcome, self.namespace, applied=applied)

    def _lose_track(self):
        """From now on it is not certain which release a rollback returns to."""
        self._is_plain, self._safe_rows = False, None

    def _edited(self):
        file = self._file
        for edit in self._rng.choices(edits.EDITS, self._edit_weights, k=self._rng.choice([1, 1, 2])):
            file = edit(file, self._rng)
        return file

    # --- whole applies

    async def _up(self, operation, file, options="", variables=None):
        timeout = f"--wait-timeout {self._world.wait_timeout}"
        options = options or self._rng.choice(["-d", "-d", f"--wait {timeout}", f"--atomic {timeout}"])
        before, worked, rows = self._file, self._view().works(), self._world.rows(self.namespace)
        outcome = await self._type(f"up {options}", file, variables=variables)
        is_refused = outcome.says(REFUSED)
        if not is_refused and operation != "an old checkout":
            self._earlier_files.append(before)
            self._file = file
        await self._check(operation, outcome, file)
        if outcome.has_succeeded:
            self._judge.check_new_password(operation, outcome, self.namespace, before, file)
        if worked and not outcome.was_killed and file.db == before.db and not self._in_maintenance:
            hosts = map(self._world.names.host, (*file.hosts, STATS_HOST))
            self._judge.check_requests(operation, outcome, self.namespace, hosts, crashes=file.crashes)
        if operation != "a release" or outcome.was_killed or outcome.says(ROLLED_BACK):
            self._safe_rows = self._safe_rows if operation in ("an edit", "maintenance") and self._is_plain else None
        elif worked and not is_refused and self._is_plain:
            # A release that was fixed forwards works on damaged rows, and those are then the way back.
            self._safe_rows = rows if rows and DAMAGE not in rows else None
        if outcome.was_killed or operation == "an old checkout":
            self._lose_track()
        elif outcome.has_succeeded and self._view().works():
            self._is_plain = True

    async def begin(self):
        outcome = await self._type("up --wait", may_be_killed=False)
        assert outcome.has_succeeded, "the first up fails"
        await self._check("the first up", outcome, self._file)
        self._judge.check_new_password("the first up", outcome, self.namespace, File(), self._file)

    async def release(self):
        changes, self._tried_release = self._tried_release or edits.next_release(self._file, self._rng), {}
        await self._up("a release", replace(self._file, **changes))

    async def edit(self):
        await self._up("an edit", self._edited())

    async def change_port(self):
        await self._up("a new port", edits.listen_elsewhere(self._file, self._rng))

    async def switch_maintenance(self):
        self._in_maintenance = not self._in_maintenance
        await self._up("maintenance", self._file, "-d")

    async def rename_service(self):
        if old := self._file.db:
            new = "postgres" if old == "db" else "db"
            await self._up("a service's rename", replace(self._file, db=new), f"-d --rename {old}={new}")

    async def use_old_checkout(self):
        file = self._rng.choice([edits.for_development(self._file), *self._earlier_files[-1:]])
        await self._up("an old checkout", replace(file, db=self._file.db), "-d")

    async def forget_variable(self):
        if self._rng.random() < 0.5:
            await self.take_down()
        await self._up("up without a variable", self._file, "-d", {"ADMIN_PASSWORD": ""})

    # --- commands that are about one service, typed in a checkout that may differ in another

    def _other_checkout(self):
        file = self._rng.choices([self._edited(), edits.listen_elsewhere(self._file, self._rng), self._file], [6, 1, 1])
        return file[0], self._rng.choice([{"DATABASE": "scratch"}, {"MAINTENANCE": "false"}, {}])

    async def _run(self, operation, file, variables=None):
        workloads = self._view().workloads
        # `run` starts the stopped services that web depends on.
        stopped = {role for role, workload in workloads.items() if not workload["spec"]["replicas"]}
        outcome = await self._type("run --rm -T web true", file, variables=variables)
        await self._check(operation, outcome, file)
        self._judge.check_scope(operation, outcome, self.namespace, stopped - {"web"})
        self._safe_rows = self._safe_rows if self._is_plain and "web" in workloads else None

    async def run(self):
        await self._run("run", *self._other_checkout())

    async def try_next_release(self):
        """The service goes on writing rows until that release is applied."""
        self._tried_release, self._has_run_ahead = edits.next_release(self._file, self._rng), True
        await self._run("run of the next release", replace(self._file, **self._tried_release))

    async def up_service(self):
        file, variables = self._other_checkout()
        if file.db:
            outcome = await self._type(f"up -d {file.db}", file, variables=variables)
            await self._check("up SERVICE", outcome, file)
            self._judge.check_scope("up SERVICE", outcome, self.namespace, {"db"})
            self._lose_track()

    async def start_profile(self):
        outcome = await self._type("--profile tools up -d stats")
        await self._check("up of a profile", outcome, self._file)
        self._judge.check_scope("up of a profile", outcome, self.namespace, {"stats"})

    # --- the other verbs

    async def take_down(self):
        outcome = await self._type("--profile tools down")
        view = self._view()
        has_history = view.get("Secret", f"compose.{self.namespace}.current")
        is_empty = not view.all("Deployment", "StatefulSet", "PersistentVolumeClaim") and not has_history
        if (outcome.says("namespace/") and outcome.has_succeeded) or (outcome.was_killed and is_empty):
            # A project without data has ended, and the next one has nothing to do with it.
            self._judge.forget(self.namespace)
        await self._check("down", outcome)
        self._lose_track()

    async def stop_and_start(self):
        for verb in ("stop", "start"):
            await self._check(verb, await self._type(verb, may_be_killed=False))

    async def roll_back(self):
        worked = self._view().works()
        outcome = await self._type("up --rollback -d")
        await self._check("a rollback", outcome)
        if worked and outcome.has_succeeded and self._view().works() and not self._in_maintenance:
            self._judge.check_requests("a rollback", outcome, self.namespace, self._view().hosts)
        self._lose_track()

    async def roll_back_with_data(self):
        outcome = await self._type("up --rollback --with-data -d")
        if not outcome.says(REFUSED):
            self._judge.give_up_rows(self.namespace)
        await self._check("a rollback with data", outcome)
        if self._safe_rows is not None and not outcome.was_killed:
            # That `run` may have migrated the rows, so the command may stop and ask which backup is meant.
            may_refuse = self._has_run_ahead and outcome.says(REFUSED)
            self._judge.check_way_back(outcome, self.namespace, self._safe_rows, may_refuse=may_refuse)
        self._lose_track()

    # --- other projects

    async def _up_copy(self, operation, options="", file=None):
        file = file or self._file
        outcome = await self._type(f"up -d {options}", file, project=self._staging, may_be_killed=False)
        original = self._judge.known(self.namespace)
        await self._judge.check(operation, outcome, self._staging, applied=file, original=original)
        self._judge.check_tasks_rest(operation, outcome, self._staging, self._view().running_tasks())
        return outcome

    async def copy(self):
        self._judge.give_up_rows(self._staging)
        outcome = await self._up_copy("a copy", f"--copy-from {self.namespace}")
        if outcome.has_succeeded and self._file.hosts and not self._in_maintenance:
            await self._up_copy("a copy's host", f"--https {self._file.entry}={self._world.names.host(STAGING_HOST)}")

    async def update_copy(self):
        """The copy gets what production has by now, or an edit that it is to try out."""
        if self._world.view(self._staging).workloads:
            await self._up_copy("an edit of a copy", file=self._rng.choice([self._file, self._edited()]))

    async def rename_project(self):
        old, new, view = self.namespace, f"{self.namespace}x", self._view()
        hosts = (self._world.names.host(host) for host in HOSTS if host in self._file.hosts)
        served = [host for host in hosts if view.visit(host) == "served"]
        variables = self._rng.choice([{}, {}, {"ADMIN_PASSWORD": ""}])
        outcome = await self._type(f"up -d --rename-from {old}", project=new, variables=variables, may_be_killed=False)
        self._judge.pass_rows_on(old, new)
        await self._judge.check("a rename", outcome, new, applied=self._file, original=self._judge.known(old))
        if outcome.has_succeeded:
            self.namespace = new
            self._lose_track()
            if any(self._view().visit(host) == "no route" for host in served):
                self._judge.violate("requests", "a rename", "a visitor gets: no route")
