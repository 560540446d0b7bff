"""Rounds of one backup, restore or move under faults, and the checks after each."""

from __future__ import annotations

import base64
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from kybern.backups import restic_program
from lab.environment import environment
from tests.fault.backups import contents
from tests.fault.backups.nemesis import KINDS, Nemesis
from tests.fault.backups.tenant import ANNOTATIONS, CLAIMS, Tenant
from tests.fault.cluster import restores
from tests.lab.cluster.clusters import Cluster
from tests.waiting import eventually

ACTIONS = ("backup", "restore", "move")
_RESTORE_STORE = "restore store"
# The second hits the recovery from the first.
_FAULTS_IN_A_ROUND = 2
_TIMEOUT = 300.0
_SETTINGS = ("schedule=never", "keep_last=2", "keep_daily=0", "keep_weekly=0", "keep_monthly=0")


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


class Trial:
    """A violation raises AssertionError."""

    def __init__(self, cluster: Cluster, nemesis: Nemesis, witness: Path, seed: int) -> None:
        self._cluster, self._nemesis, self._rng = cluster, nemesis, random.Random(seed)
        self._tenants = [Tenant(cluster, name, witness) for name in ANNOTATIONS]
        self._verified: set[str] = set()
        self._password = ""
        # Seconds that a backup of both claims takes here without faults.
        self._duration = 0.0
        self.counts: Counter[str] = Counter()

    def run(self, faults: int, store_restores: int) -> None:
        self._prepare()
        kinds = [kind for _ in range(0, faults, len(KINDS)) for kind in self._rng.sample(KINDS, len(KINDS))][:faults]
        for number, first in enumerate(range(0, faults, _FAULTS_IN_A_ROUND)):
            tenant = self._rng.choice(self._tenants)
            self._round(tenant, ACTIONS[number % len(ACTIONS)], kinds[first : first + _FAULTS_IN_A_ROUND])
        for number in range(store_restores):
            # Moves come first, because they have the most to lose.
            action = ACTIONS[::-1][number % len(ACTIONS)]
            self._round(self._rng.choice(self._tenants), action, [_RESTORE_STORE, self._rng.choice(KINDS)])
        for tenant in self._tenants:
            self._settle(tenant)
            self._succeed("backup", "volume", "run", *CLAIMS, "-n", tenant.name)
            self._verify_backups(tenant, again=True)

    def _prepare(self) -> None:
        settings = (f"destination={self._nemesis.destination}", *_SETTINGS)
        self._succeed("config", "set", *(f"volume_backup.{setting}" for setting in settings))
        for tenant in self._tenants:
            tenant.create()
        for tenant in self._tenants:
            self._settle(tenant)
            tenant.change(self._rng)
            tenant.take_starts()
            began = time.monotonic()
            self._succeed("backup", "volume", "run", *CLAIMS, "-n", tenant.name)
            self._duration = time.monotonic() - began
        secret = self._cluster.get("-n", "kube-system", "secret/volume-backup-password")
        self._password = base64.b64decode(secret["data"]["password"]).decode()

    def _round(self, tenant: Tenant, action: str, kinds: list[str]) -> None:
        self._settle(tenant)
        tenant.change(self._rng)
        tenant.mark(present=action == "restore")
        home = tenant.nodes[CLAIMS[0]]
        other = next(node for node in self._cluster.lab.file.nodes if node != home)
        options = {"backup": (), "restore": ("--overwrite",), "move": ("--to", other)}[action]
        verb = {"backup": "backup volume run", "restore": "backup volume restore", "move": "volume move"}[action]
        with self._start(*verb.split(), *CLAIMS, *options, "-n", tenant.name) as command:
            try:
                for kind in kinds:
                    if kind == _RESTORE_STORE:
                        self._restore_store(tenant, action, command)
                        continue
                    time.sleep(self._rng.uniform(0.1, 1.0) * self._duration * (0.8 if kind == kinds[0] else 0.5))
                    node = self._rng.choice((home, other if action == "move" else home))
                    running = command.poll() is None
                    self.counts.update([kind, "faults", *["faults during a command"] * running])
                    if kind == kinds[0]:
                        # The machine's load changes. This keeps most first faults within the command, and late in it.
                        self._duration *= 1.07 if running else 0.6
                    say(f"fault {self.counts['faults']}: {kind} ({node}) in a {action} of {tenant.name}")
                    with self._nemesis.fault(kind, node):
                        time.sleep(self._rng.uniform(0.2, 2.0))
                output = command.communicate(timeout=_TIMEOUT)[0]
            finally:
                command.kill()
        succeeded = command.returncode == 0
        say(f"it ended with {command.returncode}: {' '.join(output.split())[-250:] if not succeeded else ''}")
        assert "Traceback" not in output, output
        self.counts[f"{action} {'succeeded' if succeeded else 'failed'}"] += 1
        self._settle(tenant)
        self._check_claims(tenant, action, other, succeeded=succeeded)
        self._verify_backups(tenant)
        tenant.mark(present=False)

    def _restore_store(self, tenant: Tenant, action: str, command: subprocess.Popen[str]) -> None:
        """Take a snapshot during the command, and set the store back to it once the command has ended."""
        if action != "backup":
            # After a snapshot from before the transfer, the data needs an administrator (docs/recovery.md).
            eventually(lambda: command.poll() is not None or tenant.is_in_transfer(), timeout=_TIMEOUT)
        snapshot = self._cluster.lab.folder / "store.snapshot"
        assert restores.save(self._cluster, snapshot) is not None, "the store gave no snapshot"
        self.counts.update([_RESTORE_STORE, "faults", *["snapshots during a command"] * (command.poll() is None)])
        command.wait(_TIMEOUT)
        say(f"fault {self.counts['faults']}: {_RESTORE_STORE} after a {action} of {tenant.name}")
        restores.restore(self._cluster.lab, snapshot)

    def _settle(self, tenant: Tenant) -> None:
        """Wait until its pod writes again, so that it is neither paused nor locked."""
        retry_on = (AssertionError, subprocess.TimeoutExpired)
        eventually(
            tenant.is_quiet, f"the requests of {tenant.name} end", timeout=_TIMEOUT, interval=0.5, retry_on=retry_on
        )
        if len(set(tenant.nodes.values())) > 1:
            # Claims move one by one, and the manual says that a pod waits until they are together.
            self.counts["moves repeated"] += 1
            self._succeed("volume", "move", CLAIMS[1], "--to", tenant.nodes[CLAIMS[0]], "-n", tenant.name)
            self._settle(tenant)
        before = tenant.counters()

        def writes() -> bool:
            return all(now not in (then, -1) for now, then in zip(tenant.counters(), before, strict=True))

        eventually(writes, f"the pod of {tenant.name} writes again", timeout=_TIMEOUT)
        copies = "volumes/*/.*.reading"
        eventually(lambda: not list(self._cluster.lab.folder.glob(copies)), "no copy is left", timeout=_TIMEOUT)
        nodes = set(self._cluster.lab.file.nodes)
        eventually(lambda: set(self._cluster.ready_nodes()) == nodes, timeout=_TIMEOUT, interval=0.5, retry_on=retry_on)

    def _check_claims(self, tenant: Tenant, action: str, other: str, *, succeeded: bool) -> None:
        marked = {(folder / contents.MARKER).exists() for folder in tenant.folders.values()}
        assert len(marked) == 1, "one claim was restored, and the other was not"
        restored = action == "restore" and marked == {False}
        assert restored or not (succeeded and action == "restore"), "the restore succeeded and changed nothing"
        assert set(tenant.nodes.values()) == {other} or not (succeeded and action == "move"), "nothing has moved"
        for claim, folder in tenant.folders.items():
            possible = tenant.blobs[claim][:-1] if restored else tenant.blobs[claim][-1:]
            assert contents.blob_of(folder) in possible, f"{claim} has lost its files"
        for found in tenant.take_starts():
            assert found in ("full-old full-old", "full-new full-new"), f"a pod started with the claims {found}"

    def _verify_backups(self, tenant: Tenant, *, again: bool = False) -> None:
        """Restore what is listed with restic alone."""
        backups: list[dict[str, Any]] = json.loads(
            self._succeed("backup", "volume", "list", "-o", "json", "-n", tenant.name)
        )
        assert {backup["claim"] for backup in backups} == set(CLAIMS), "a claim has no backup any more"
        for backup in (backup for backup in backups if again or backup["id"] not in self._verified):
            with tempfile.TemporaryDirectory() as target:
                repository = f"--repo={self._nemesis.destination / tenant.name}"
                command = [str(restic_program.find()), "--no-cache", "--no-lock", "--quiet", repository, "restore"]
                variables = {"RESTIC_PASSWORD": self._password}
                command += [backup["id"], "--target", target]
                done = subprocess.run(command, env=variables, stdout=subprocess.DEVNULL, check=False)
                assert done.returncode == 0, f"backup {backup['id']} cannot be restored"
                folder = next(Path(target).rglob(contents.BLOB), Path(target, contents.BLOB)).parent
                assert contents.blob_of(folder) in tenant.blobs[backup["claim"]], f"backup {backup['id']} is damaged"
                warned = backup.get("consistent") is False
                assert warned or contents.is_one_moment(folder), f"backup {backup['id']} is torn, without a warning"
            if backup["id"] not in self._verified:
                self.counts.update(["backups verified", *["backups with a warning"] * warned])
                self._verified.add(backup["id"])

    def _start(self, *words: str, stderr: int = subprocess.STDOUT) -> subprocess.Popen[str]:
        command, variables = [str(Path(sys.executable).with_name("kybern")), *words], environment(self._cluster.lab)
        return subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE, stderr=stderr, text=True)

    def _succeed(self, *words: str) -> str:
        with self._start(*words, stderr=subprocess.PIPE) as command:
            try:
                output, errors = command.communicate(timeout=_TIMEOUT)
            finally:
                command.kill()
        assert command.returncode == 0, f"without a fault, kybern {' '.join(words)}: {errors}"
        return output
