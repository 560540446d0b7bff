"""The Compose commands of a project's owner, and of a colleague with another checkout. Each is one operation."""

import random
from dataclasses import replace

from tests.property.master.promises import edits, releases
from tests.property.master.promises.checker import View
from tests.property.master.promises.deploys import Deploys
from tests.property.master.promises.files import HOSTS, PASSWORD, STAGING_HOST, STATS_HOST, TASKS, File
from tests.property.master.promises.judge import REFUSED

_KILL_ODDS = 0.1
# A whole update makes about so many writes.
_LAST_KILL_POINT = 14


class Owner:
    def __init__(self, world, judge, rng, file):
        self._world, self._judge, self._rng = world, judge, rng
        self.namespace = world.names.project
        self._staging = f"{self.namespace}-staging"
        self.file = file
        self.earlier_files = list[File]()
        # A project keeps changing the same few things, so that one edit often undoes another.
        self._edit_weights = [rng.choice([1, 1, 6]) for _ in edits.EDITS]
        # The fields of the next release, once somebody has tried it with `run`.
        self._tried_release = dict[str, object]()
        self._in_maintenance = False
        # Whether the last rollback was killed.
        self._was_cut_off = False
        # The exit code of each task's last run.
        self._exit_codes = dict[str, int]()
        self.deploys = Deploys(world, judge)
        # A source of its own keeps the later steps of a seed independent of how many deploys there are to choose from.
        self.choices = random.Random(str(file))

    def _view(self):
        return self._world.view(self.namespace)

    async def type(self, line, file=None, *, project="", variables=None, may_be_killed=True):
        values = {"ADMIN_PASSWORD": PASSWORD, "MAINTENANCE": str(self._in_maintenance).lower(), **(variables or {})}
        kill_at = self._rng.randint(1, _LAST_KILL_POINT) if may_be_killed and self._rng.random() < _KILL_ODDS else 0
        project, file = project or self.namespace, file or self.file
        self._world.tell(
            f"$ -p {project} {line}    with {file} {'in maintenance ' * self._in_maintenance}{variables or ''}"
        )
        values = {name: value for name, value in values.items() if value}
        rows = self._world.rows(project)
        outcome = await self._world.compose(project, line, file, values, kill_at)
        if project != self._staging:
            await self.deploys.note(line, file, outcome, project, rows)
            if line in ("start", "restart"):
                # A task that has failed is down like a stopped service, and may be started with the others.
                done = {role for role, code in self._exit_codes.items() if not code}
                self.blame(line, releases.no_task_runs(outcome, but=set(TASKS) - done))
            self._exit_codes |= outcome.runs
        return outcome

    async def check(self, operation, outcome, applied=None):
        await self._judge.check(operation, outcome, self.namespace, applied=applied)
        self.blame(operation, releases.at_rest(self._view()))

    def blame(self, operation, complaints):
        for text in complaints:
            self._judge.violate("releases", operation, text)

    def check_sites(self, operation, outcome):
        if not self._in_maintenance:
            # An update to a crashing release goes on once `scale` has removed the container at which it was stuck.
            crashes = any("-bad" in each.tag + each.code for each in self._view().releases().values())
            self._judge.check_requests(operation, outcome, self.namespace, self._view().hosts, crashes=crashes)

    def _edited(self):
        file = self.file
        for edit in self._rng.choices(edits.EDITS, self._edit_weights, k=self._rng.choice([1, 1, 2])):
            file = edit(file, self._rng)
        return file

    # --- whole applies

    async def up(self, operation, file, options="", variables=None, *, then="", may_be_killed=True):
        """`then` is a verb that a script types right after `up -d`."""
        options = f"-d && {then}" if then else options
        timeout = f"--wait-timeout {self._world.wait_timeout}"
        options = options or self._rng.choice(["-d", "-d", f"--wait {timeout}", f"--atomic {timeout}"])
        before, worked = self.file, self._view().works()
        outcome = await self.type(f"up {options}", file, variables=variables, may_be_killed=may_be_killed and not then)
        is_refused = outcome.says(REFUSED)
        if not is_refused and operation != "an old checkout":
            self.earlier_files.append(before)
            self.file = file
        await self.check(operation, outcome, file)
        if outcome.has_succeeded:
            self._judge.check_new_password(operation, outcome, self.namespace, before, file)
        if worked and not outcome.was_killed and file.db == before.db and not self._in_maintenance:
            hosts = map(self._world.names.host, (*file.hosts, STATS_HOST))
            self._judge.check_requests(operation, outcome, self.namespace, hosts, crashes=file.crashes)
        self.blame(operation, releases.after_up(outcome, self.namespace, file))
        return outcome

    async def begin(self):
        outcome = await self.type("up -d" if self.file.crashes else "up --wait", may_be_killed=False)
        assert outcome.has_succeeded, "the first up fails"
        self.blame("the first up", releases.after_up(outcome, self.namespace, self.file))
        if self.file.has_shared_volume and self._world.files(self.namespace, "shared") != {"from-web"}:
            self.blame("the first up", ["the shared volume lacks the files of the service that comes first"])
        await self.check("the first up", outcome, self.file)
        self._judge.check_new_password("the first up", outcome, self.namespace, File(), self.file)

    async def release(self):
        changes, self._tried_release = self._tried_release or edits.next_release(self.file, self._rng), {}
        await self.up("a release", replace(self.file, **changes))

    async def edit(self):
        await self.up("an edit", self._edited())

    async def change_port(self):
        await self.up("a new port", edits.listen_elsewhere(self.file, self._rng))

    async def switch_maintenance(self):
        self._in_maintenance = not self._in_maintenance
        await self.up("maintenance", self.file, "-d")

    async def rename_service(self):
        if old := self.file.db:
            new = "postgres" if old == "db" else "db"
            await self.up("a service's rename", replace(self.file, db=new), f"-d --rename {old}={new}")

    async def use_old_checkout(self):
        file = self._rng.choice([edits.for_development(self.file), *self.earlier_files[-1:]])
        await self.up("an old checkout", replace(file, db=self.file.db), "-d")

    async def forget_variable(self):
        if self._rng.random() < 0.5:
            await self.take_down()
        await self.up("up without a variable", self.file, "-d", {"ADMIN_PASSWORD": ""})

    # --- commands that are about one service, typed in a checkout that may differ in another

    def _other_checkout(self):
        file = self._rng.choices([self._edited(), edits.listen_elsewhere(self.file, self._rng), self.file], [6, 1, 1])
        return file[0], self._rng.choice([{"DATABASE": "scratch"}, {"MAINTENANCE": "false"}, {}])

    async def _run(self, operation, file, variables=None):
        workloads = self._view().workloads
        # `run` starts the stopped services that web depends on.
        stopped = {role for role, workload in workloads.items() if not workload["spec"]["replicas"]}
        outcome = await self.type("run --rm -T web true", file, variables=variables)
        await self.check(operation, outcome, file)
        self._judge.check_scope(operation, outcome, self.namespace, stopped - {"web"})

    async def run(self):
        await self._run("run", *self._other_checkout())

    async def try_next_release(self):
        """The service goes on writing rows until that release is applied."""
        self._tried_release = edits.next_release(self.file, self._rng)
        await self._run("run of the next release", replace(self.file, **self._tried_release))

    async def up_service(self):
        file, variables = self._other_checkout()
        if file.db:
            outcome = await self.type(f"up -d {file.db}", file, variables=variables)
            await self.check("up SERVICE", outcome, file)
            self._judge.check_scope("up SERVICE", outcome, self.namespace, {"db"})

    async def start_profile(self):
        outcome = await self.type("--profile tools up -d stats")
        await self.check("up of a profile", outcome, self.file)
        self._judge.check_scope("up of a profile", outcome, self.namespace, {"stats"})

    # --- the other verbs

    async def take_down(self):
        outcome = await self.type("--profile tools down")
        view = self._view()
        has_history = view.get("Secret", f"compose.{self.namespace}.current")
        is_empty = not view.all("Deployment", "StatefulSet", "PersistentVolumeClaim") and not has_history
        if (outcome.says("namespace/") and outcome.has_succeeded) or (outcome.was_killed and is_empty):
            # A project without data has ended, and the next one has nothing to do with it.
            self._judge.forget(self.namespace)
        await self.check("down", outcome)

    async def stop_and_start(self):
        await self.check("stop", stop := await self.type("stop", may_be_killed=False))
        await self.check("start", start := await self.type("start", may_be_killed=False))
        self.blame("stop and start", releases.after_stop_and_start(stop, start, self.namespace))

    def _check_landing(self, operation, outcome, targets):
        """One of the targets must fit. A rollback that was killed may have stopped services, which the next starts."""
        is_resumed = self._was_cut_off and not all(View(outcome.states[0], self.namespace).numbers.values())
        if not is_resumed:
            complaints = (list(releases.after_rollback(outcome, self.namespace, each)) for each in targets)
            self.blame(operation, min(complaints, key=len))
        self._was_cut_off = outcome.was_killed or (is_resumed and not outcome.has_succeeded)

    async def roll_back(self, deploy=None):
        operation, worked = "a rollback with --to" if deploy else "a rollback", self._view().works()
        targets = [deploy.after] if deploy else self.deploys.targets()
        outcome = await self.type(f"up --rollback {f'--to {deploy.number} ' if deploy else ''}-d")
        await self.check(operation, outcome)
        # A release cannot come back without the database under the name that it knows.
        hosts = {each["web"].variables["DATABASE_HOST"] for each in targets if each and "web" in each}
        may_refuse = outcome.says(REFUSED) and any(
            not self._view().get("StatefulSet", host) for host in filter(None, hosts)
        )
        self._check_landing(operation, outcome, [None] if may_refuse else targets)
        if worked and outcome.has_succeeded and self._view().works():
            self.check_sites(operation, outcome)

    async def roll_back_with_data(self):
        if (deploy := self.deploys.choose(self.choices)) is None:
            return
        operation, must_work = "a rollback with data", self.deploys.is_way_back(deploy)
        outcome = await self.type(f"up --rollback --to {deploy.number} --with-data -d")
        if not outcome.says(REFUSED):
            self._judge.give_up_rows(self.namespace)
        await self.check(operation, outcome)
        self._check_landing(operation, outcome, [None if outcome.says(REFUSED) and not must_work else deploy.after])
        self.deploys.check_rows(operation, outcome, self.namespace, deploy)

    # --- other projects

    async def _up_copy(self, operation, options="", file=None):
        file = file or self.file
        outcome = await self.type(f"up -d {options}", file, project=self._staging, may_be_killed=False)
        original = self._judge.known(self.namespace)
        await self._judge.check(operation, outcome, self._staging, applied=file, original=original)
        self._judge.check_tasks_rest(operation, outcome, self._staging, self._view().running_tasks())
        return outcome

    async def copy(self):
        self._judge.give_up_rows(self._staging)
        outcome = await self._up_copy("a copy", f"--copy-from {self.namespace}")
        if outcome.has_succeeded and self.file.hosts and not self._in_maintenance:
            await self._up_copy("a copy's host", f"--https {self.file.entry}={self._world.names.host(STAGING_HOST)}")

    async def update_copy(self):
        """The copy gets what production has by now, or an edit that it is to try out."""
        if self._world.view(self._staging).workloads:
            await self._up_copy("an edit of a copy", file=self._rng.choice([self.file, self._edited()]))

    async def rename_project(self):
        old, new, view = self.namespace, f"{self.namespace}x", self._view()
        hosts = (self._world.names.host(host) for host in HOSTS if host in self.file.hosts)
        served = [host for host in hosts if view.visit(host) == "served"]
        variables = self._rng.choice([{}, {}, {"ADMIN_PASSWORD": ""}])
        outcome = await self.type(f"up -d --rename-from {old}", project=new, variables=variables, may_be_killed=False)
        self._judge.pass_rows_on(old, new)
        await self._judge.check("a rename", outcome, new, applied=self.file, original=self._judge.known(old))
        if outcome.has_succeeded:
            self.namespace = new
            if any(self._view().visit(host) == "no route" for host in served):
                self._judge.violate("requests", "a rename", "a visitor gets: no route")
