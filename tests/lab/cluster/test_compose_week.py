"""A Compose user's working week on real containers. Each command that a message advises is typed as it is printed."""

from __future__ import annotations

import itertools
import os
import re
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from dnslib import RR, A, DNSRecord

from lab.environment import environment
from node.network.linux.netlink import in_namespace
from tests.lab.cluster.clusters import Cluster

BOX = 'image: "kybern/busybox:1", stop_grace_period: 1s'
IDLE = f"{BOX}, command: [sleep, '900'], restart: always"
WITH_ROWS = f"services: {{db: {{{IDLE}, volumes: ['rows:/rows']}}}}\nvolumes: {{rows: }}"
_NUMBERS = itertools.count()


@dataclass
class User:
    """Somebody in a project's folder."""

    cluster: Cluster
    folder: Path

    def write(self, text: str, name: str = "compose.yaml") -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def type(self, line: str, code: int = 0) -> str:
        """Run a line in a shell, and return all that it has printed."""
        variables = {**os.environ, **environment(self.cluster.lab), "DOCKER_HOST": f"unix://{self.folder}/none"}
        variables["PATH"] = f"{Path(sys.executable).parent}:{os.defpath}"
        done = subprocess.run(
            ["/bin/sh", "-c", f"exec 2>&1 </dev/null; {line}"],
            cwd=self.folder,
            env=variables,
            stdout=subprocess.PIPE,
            text=True,
            timeout=240,
            check=False,
        )
        assert done.returncode == code, f"{line}\n{done.stdout}"
        return done.stdout

    def compose(self, words: str, code: int = 0) -> str:
        return self.type(f"kybern compose {words}", code)

    def follow(self, said: str, containing: str, code: int = 0, **placeholders: str) -> str:
        """Type the command of a message that contains these words."""
        commands = re.findall(r"`([^`]+)`", said) + re.findall(r"(?m)(?:^ +|: )(kybern [^`]+?)$", said)
        command = next((each for each in commands if containing in each), None)
        assert command is not None, said
        assert not re.search(r"kubectl| -n ", command)
        for word, value in placeholders.items():
            command = command.replace(word, value)
        return self.type(command, code)

    def until(self, words: str, expected: str) -> str:
        """Repeat a command until it prints something, and return its output."""
        self.cluster.until(lambda: expected in self.compose(words), f"`{words}` prints {expected}")
        return self.compose(words)


@pytest.fixture
def user(cluster: Cluster, tmp_path: Path) -> Iterator[User]:
    (folder := tmp_path / f"week{next(_NUMBERS)}").mkdir()
    yield User(cluster, folder)
    User(cluster, tmp_path).compose(f"-p {folder.name} down --volumes --all-data")


def test_a_task_runs_once_for_each_up(user: User) -> None:
    user.write(
        f"services: {{my_job: {{{BOX}, command: [sh, -c, 'echo run >>/o/runs'], volumes: ['o:/o']}}}}\nvolumes: {{o: }}"
    )
    user.compose("up --wait --no-data")
    assert "Exited (0)" in user.compose("ps -a")
    assert user.compose("run --rm -q my_job cat /o/runs") == "run\n"
    user.compose("up -d")
    user.compose("wait my_job")
    assert user.compose("run --rm -q my_job cat /o/runs") == "run\nrun\n"


def test_wait_and_up_end_with_the_code_of_tests_that_would_pass_the_second_time(user: User) -> None:
    script = "echo run >>/o/runs; [ $$(wc -l </o/runs) -gt 1 ]"
    user.write(f"services: {{tests: {{{BOX}, command: [sh, -c, '{script}'], volumes: ['o:/o']}}}}\nvolumes: {{o: }}")
    user.compose("up -d --no-data")
    user.compose("wait tests", code=1)
    user.compose("down --volumes")
    user.compose("up --no-data --abort-on-container-exit", code=1)
    assert user.compose("run --rm -q tests cat /o/runs") == "run\n"


def test_a_server_that_has_exited_is_reported_and_starts_again(user: User) -> None:
    user.write(f"services: {{web: {{{BOX}, expose: [80], command: [sh, -c, 'until [ -e /quit ]; do sleep 1; done']}}}}")
    user.compose("up -d")
    user.compose("exec -T web touch /quit")
    user.follow(user.until("ps", "has exited with 0"), "up -d")
    user.compose("exec -T web true")


def test_one_replica_that_has_exited_starts_at_the_next_up(user: User) -> None:
    waits = "command: [sh, -c, 'until [ -e /quit ]; do sleep 1; done']"
    user.write(f"services: {{web: {{{BOX}, expose: [80], scale: 2, {waits}}}}}")
    user.compose("up --wait")
    user.compose("exec -T web touch /quit")
    user.cluster.until(
        lambda: "Finished" in user.cluster.kubectl("get", "pods", "-n", user.folder.name, "-o", "yaml"), "it finishes"
    )
    user.compose("up --wait --wait-timeout 60")


def test_tests_that_end_a_command_leave_the_other_services_as_they_are(user: User) -> None:
    tests = f"tests: {{{BOX}, command: ['true'], profiles: [t]}}"
    user.write(f"services: {{db: {{{BOX}, expose: [80], command: [sleep, '900']}}, {tests}}}")
    user.compose("up -d")
    assert "db unchanged" in user.compose("--profile t up --exit-code-from tests")


def test_a_reset_database_does_not_run_a_renamed_script_twice(user: User) -> None:
    mounts = "['rows:/rows', './init:/docker-entrypoint-initdb.d']"
    user.write(f"services: {{db: {{{IDLE}, volumes: {mounts}}}}}\nvolumes: {{rows: }}")
    user.write("rows", "init/a.sql")
    user.compose("up -d --no-data --mount ./init=follow")
    user.compose("down --volumes db")
    user.type("mv init/a.sql init/b.sql")
    user.follow(user.compose("up -d --no-data --mount ./init=follow", code=1), "volume import")
    user.compose("up -d --no-data --mount ./init=follow")
    assert user.compose("exec -T db ls /docker-entrypoint-initdb.d") == "b.sql\n"


def test_a_crash_leads_to_the_log(user: User) -> None:
    user.write(f"services: {{web: {{{BOX}, command: [sh, -c, 'echo no database; exit 3']}}}}")
    user.compose("up -d")
    assert "no database" in user.follow(user.until("ps", "has exited with 3"), "logs")


def test_verbs_for_a_service_that_does_not_run_lead_to_its_start(user: User) -> None:
    user.write(f"services: {{web: {{{IDLE}}}, db: {{{IDLE}}}, tool: {{{IDLE}, profiles: [t]}}}}")
    user.follow(user.compose("wait web", code=1), "up -d")
    user.compose("down web")
    said = user.compose("exec web true", code=1)
    user.follow(said, "ps -a")
    assert "hello" in user.follow(said, "run --rm", COMMAND="echo hello")
    user.follow(user.compose("start web"), "up -d web")
    user.follow(user.compose("run --rm --service-ports web true", code=1), "stop web")
    user.compose("run --rm --service-ports web true")
    user.compose("up -d tool")
    user.follow(user.compose("down"), "--remove-orphans")
    user.follow(user.compose("start", code=1), "up -d")
    assert user.compose("ps -a --services").split() == ["db", "web"]


def test_an_edit_that_stays_behind_arrives_with_the_advised_command(user: User) -> None:
    user.write(f"services: {{web: {{{IDLE}, volumes: ['./conf:/conf:ro']}}}}")
    user.write("1", "conf/value")
    user.compose("up -d")
    for value, verb, advice in (("2", "restart", "up -d"), ("3", "up -d --no-recreate", "up -d web")):
        user.write(value, "conf/value")
        user.follow(user.compose(verb), advice)
        user.compose("up --wait")
        assert user.compose("exec -T web cat /conf/value") == value


def test_an_edit_of_a_file_that_the_service_has_changed_too_arrives_with_cp(user: User) -> None:
    user.write(f"services: {{web: {{{IDLE}, volumes: ['./src:/src']}}}}")
    user.write("1", "src/a")
    user.compose("up -d --mount ./src=follow")
    user.compose("exec -T web sh -c 'echo theirs >/src/a'")
    user.write("2", "src/a")
    user.follow(user.compose("up -d"), "compose cp")
    assert user.compose("exec -T web cat /src/a") == "2"
    assert "do not reach" not in user.compose("up -d")


def test_a_reset_database_does_not_get_its_old_init_script(user: User) -> None:
    user.write(f"services: {{db: {{{IDLE}, volumes: ['rows:/rows', './init:/init']}}}}\nvolumes: {{rows: }}")
    user.write("old", "init/a.sql")
    user.compose("up -d --no-data --mount ./init=follow")
    user.compose("down --volumes")
    user.write("new", "init/a.sql")
    assert "--mount ./init=follow sends them" in user.compose("up -d --no-data", code=1)
    user.compose("up -d --no-data --mount ./init=follow")
    assert user.compose("exec -T db cat /init/a.sql") == "new"


def test_a_database_moves_to_the_server_that_its_file_names(user: User, tmp_path: Path) -> None:
    def place_on(server: str) -> None:
        user.write(
            WITH_ROWS.replace(
                "volumes: [", f"deploy: {{placement: {{constraints: [node.hostname=={server}]}}}}, volumes: ["
            )
        )

    place_on("n1")
    user.compose("up -d --no-data")
    user.compose("exec -T db sh -c 'echo row >/rows/f'")
    place_on("n9")
    assert "no server fits it" in user.compose("up -d", code=1)
    place_on("n2")
    said = user.compose("up -d", code=1)
    # Without a backup destination, the advice fails before it stops the database.
    user.follow(said, "volume move", code=1)
    user.compose("exec -T db true")
    (backups := tmp_path / "backups").mkdir()
    user.type(f"kybern config set volume_backup.destination={backups} volume_backup.schedule=never")
    try:
        user.follow(said, "volume move")
    finally:
        user.type("kybern config unset volume_backup")
    assert user.compose("exec -T db cat /rows/f") == "row\n"
    assert user.compose("ps --format '{{.Node}}'") == "n2\n"


def test_an_external_volume_is_imported_before_the_project_exists(user: User) -> None:
    user.write(WITH_ROWS.replace("rows: }", "rows: {external: true}}"))
    user.write("row", "saved/f")
    user.follow(user.compose("up -d", code=1), "volume import", FOLDER="saved")
    user.compose("up -d")
    assert user.compose("exec -T db cat /rows/f") == "row"


def test_deleted_data_comes_back_from_the_trash(user: User) -> None:
    user.write(WITH_ROWS.replace("'rows:/rows'", "'rows:/rows', /scratch"))
    user.compose("up -d --no-data")
    user.compose("exec -T db sh -c 'echo row >/rows/f; touch /scratch/f'")
    user.compose("down")
    user.follow(user.compose("up -d"), "-V db")
    assert user.compose("exec -T db ls /scratch") == ""
    user.compose("exec -T db touch /scratch/f")
    user.follow(user.compose("rm --stop -v db"), "-V", SERVICE="db")
    assert user.compose("exec -T db ls /scratch") == ""
    user.compose("down -v db")
    entry = f"{user.folder.name}/rows"
    user.cluster.until(lambda: entry in user.type("kybern volume trash"), "the volume is in the trash")
    user.follow(user.compose("up --wait --no-data"), "/rows --from-trash")
    user.compose("up --wait")
    assert user.compose("exec -T db cat /rows/f") == "row\n"


def test_a_namesake_gets_a_name_of_its_own_or_takes_the_place(user: User, tmp_path: Path) -> None:
    other = User(user.cluster, tmp_path / "other" / user.folder.name)
    user.write(f"services: {{wiki: {{{IDLE}}}}}")
    other.write(f"services: {{blog: {{{IDLE}}}}}")
    user.compose("up -d")
    said = other.compose("up -d", code=1)
    own_name, same_name = re.findall(r"`(-p \S+)`", said)
    other.compose(f"{own_name} up -d")
    other.compose(f"-p other-{user.folder.name} down")
    assert user.compose("ps --services") == "wiki\n"
    other.compose(f"{same_name} up -d")
    assert "blog" in other.compose("ps --services")


@contextmanager
def name_server_in(command: bytes) -> Iterator[list[str]]:
    """Answer each question with 192.0.2.7, in the network of the process with this command. Yield who has asked."""
    askers = []

    class Filter(socketserver.BaseRequestHandler):
        def handle(self):
            askers.append(self.client_address[0])
            reply = DNSRecord.parse(self.request[0]).reply()
            reply.add_answer(RR(reply.q.qname, rdata=A("192.0.2.7")))
            self.request[1].sendto(reply.pack(), self.client_address)

    pid = subprocess.check_output(["/usr/bin/pgrep", "-xf", command], text=True).strip()
    with Path(f"/proc/{pid}/ns/net").open() as namespace:
        server = in_namespace(namespace.fileno(), lambda: socketserver.UDPServer(("", 53), Filter))
    with server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield askers
        finally:
            server.shutdown()


def test_a_service_asks_its_own_name_server_from_its_own_address(user: User) -> None:
    user.write(
        f"services:\n  app: {{{IDLE}, dns: [10.9.0.2]}}\n  other: {{{IDLE}}}\n"
        f"  filter: {{{BOX}, restart: always, command: [sleep, '953'], expose: [53/udp],\n"
        "    networks: {default: {ipv4_address: 10.9.0.2}}}"
    )
    user.compose("up --wait")
    with name_server_in(b"sleep 953") as askers:
        assert "192.0.2.7" in user.compose("exec -T app nslookup -type=a ads.example.")
        assert "192.0.2.7" not in user.compose("exec -T other sh -c 'nslookup -type=a ads.example.; true'")
    assert set(askers) == set(user.compose("exec -T app hostname -i").split())
    user.compose("exec -T app ping -c1 $(kybern compose exec -T other hostname)")


def test_attach_passes_input_and_the_exit_code(user: User) -> None:
    user.write(
        f"services: {{repl: {{{BOX}, stdin_open: true, command: [sh, -c, 'read a; sleep 3; echo got $$a; exit 4']}}}}"
    )
    user.compose("up -d")
    assert user.type("echo word | kybern compose attach repl", code=4) == "got word\n"
