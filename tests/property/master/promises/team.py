"""The commands of a team whose project also has a worker, tasks, replicas and health checks. Each is one operation."""

from dataclasses import replace

from kybern.api.kinds.batch import CRON_JOBS
from tests.property.master.promises import edits, releases
from tests.property.master.promises.world import ASK_RELEASE


class Team:
    def __init__(self, world, judge, rng, owner):
        self._world, self._judge, self._rng, self._owner = world, judge, rng, owner

    @property
    def _namespace(self):
        return self._owner.namespace

    def _view(self):
        return self._world.view(self._namespace)

    def _next_release(self):
        return edits.team_release(self._owner.file, self._rng)

    async def _type(self, operation, line, file=None):
        outcome = await self._owner.type(line, file, may_be_killed=False)
        await self._owner.check(operation, outcome)
        return outcome

    # --- deploys

    async def ship(self):
        await self._owner.up("a release", self._next_release())

    async def reconfigure(self):
        await self._owner.up("new settings", edits.reconfigure(self._owner.file, self._rng))

    async def ship_and_exec(self):
        file = self._next_release()
        outcome = await self._owner.up("a release", file, then=f"exec -T web {ASK_RELEASE}")
        self._judge.done["exec after up"] += outcome.says("with code")
        self._owner.blame("up and exec", releases.after_exec(outcome, self._namespace, file))

    async def ship_and_wait(self):
        file = self._next_release()
        task = "smoke" if file.has_smoke_test else "migrate" if file.has_migration else ""
        outcome = await self._owner.up("a release", file, then=task and f"wait {task}")
        if task and outcome.has_succeeded:
            self._judge.done["wait after up"] += 1
            self._owner.blame("up and wait", releases.after_wait(outcome, task))

    async def migrate_first(self):
        if (file := self._next_release()).has_migration:
            outcome = await self._owner.type("up -d migrate", file)
            await self._owner.check("up of the migration", outcome, file)
            self._judge.check_scope("up of the migration", outcome, self._namespace, {"db"})
        await self._owner.up("a release", file)

    async def up_again(self):
        """An `up` that finds what its file says only runs the tasks."""
        if (await self._owner.up("up", self._owner.file, "-d")).has_succeeded:
            outcome = await self._owner.up("the same up", self._owner.file, "-d", may_be_killed=False)
            self._owner.blame("the same up", releases.pods_stay(outcome, self._namespace))

    # --- rollbacks

    async def roll_back_to(self):
        if deploy := self._owner.deploys.choose(self._owner.choices):
            await self._owner.roll_back(deploy)

    async def forget_target(self):
        operation = "a rollback with data and no target"
        outcome = await self._type(operation, "up --rollback --with-data -d")
        self._owner.blame(operation, releases.after_rollback(outcome, self._namespace, None))
        self._owner.blame(operation, ["the command has succeeded"] * outcome.has_succeeded)

    # --- verbs that deploy nothing, typed in any checkout

    def _any_checkout(self):
        return replace(self._rng.choice([self._owner.file, *self._owner.earlier_files[-2:]]), db=self._owner.file.db)

    async def restart(self):
        service = self._rng.choice(["", "web", "web", *["worker"] * bool(self._owner.file.workers)])
        named = {service} if service else self._view().workloads.keys() - {"stats"}
        # After a rename that was cut off, the database still has a name that the file lacks.
        named -= set() if self._view().get("StatefulSet", self._owner.file.db) else {"db"}
        outcome = await self._type("restart", f"restart {service}".strip(), self._any_checkout())
        self._owner.blame("restart", releases.after_restart(outcome, self._namespace, named))
        self._owner.blame("restart", releases.no_task_runs(outcome) if service else ())
        if not self._owner.file.has_front:
            self._owner.check_sites("restart", outcome)

    async def scale(self):
        file = self._any_checkout()
        if roles := ["web"] * (not file.has_uploads) + ["worker"] * bool(file.workers):
            role, number = self._rng.choice(roles), self._rng.randint(1, 3)
            outcome = await self._type("scale", f"scale {role}={number}", file)
            self._owner.blame("scale", releases.after_scale(outcome, self._namespace, role, number))
            self._owner.check_sites("scale", outcome)

    async def exec_after_an_edit(self):
        file = replace(self._owner.file, code=self._rng.choice([self._owner.file.code, "draft"]))
        outcome = await self._type("exec", f"exec -T web {ASK_RELEASE}", file)
        self._owner.blame("exec", releases.after_exec(outcome, self._namespace, file))
        self._owner.blame(
            "exec", ["it fails although web is healthy"] * (self._view().is_well("web") and bool(outcome.exit_code))
        )

    async def stop_and_start(self):
        await self._owner.stop_and_start()

    async def suspend_tasks(self):
        """The schedules rest, as in a staging copy, while somebody restarts a service."""
        names = self._view().running_tasks()
        await self._suspend(names, is_suspended=True)
        await self.restart()
        await self._suspend(names, is_suspended=False)

    async def _suspend(self, names, *, is_suspended):
        for name in sorted(names):
            self._world.tell(f"$ kubectl patch cronjob {name}: suspend {is_suspended}")
            await self._world.api.patch(CRON_JOBS, name, {"spec": {"suspend": is_suspended}}, self._namespace)
        await self._world.settle()
