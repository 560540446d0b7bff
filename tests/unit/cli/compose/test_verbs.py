"""The decisions of the verbs of `kybern compose`."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import subprocess
import tarfile
from dataclasses import replace
from datetime import UTC, datetime
from subprocess import PIPE
from unittest.mock import AsyncMock, Mock

import pytest

from cli.compose.cluster.shutdown import in_stop_order
from cli.compose.convert.conversion import convert
from cli.compose.load.project import LoadOptions, load
from cli.compose.verbs import archives, exec_command, local_paths, run_command
from cli.compose.verbs.attached import Ending
from cli.compose.verbs.containers import Container
from kybern.api import errors
from kybern.api.records.compose.image_facts import ImageStart
from kybern.client import remote_command
from kybern.client.remote_command import Streams
from kybern.errors import UserError


def workload(tmp_path, service):
    (tmp_path / "compose.yaml").write_text(f"name: p\nservices: {{web: {{image: a, {service}}}}}")
    return convert(load(LoadOptions([tmp_path]))).workloads[0].document


def test_a_service_stops_before_what_it_needs_through_another():
    names = [("Deployment", "db"), ("Deployment", "proxy")]
    assert in_stop_order(names, {"proxy": ["web"], "web": ["db"]}) == [names[1:], names[:1]]
    assert in_stop_order(names, {"proxy": ["db"], "db": ["proxy"]}) == [names]


@pytest.mark.parametrize(
    ("service", "strategy"),
    [
        ("", "Recreate"),
        ("expose: [80]", None),
        ("deploy: {replicas: 2}", None),
        ("deploy: {update_config: {order: start-first}}", "RollingUpdate"),
    ],
)
def test_a_service_that_nobody_connects_to_never_runs_twice(tmp_path, service, strategy):
    assert workload(tmp_path, service)["spec"].get("strategy", {}).get("type") == strategy


@pytest.mark.parametrize(
    ("service", "options", "words"),
    [
        ("", {}, "entry cmd"),
        ("command: file", {}, "entry file"),
        ("command: file", {"command": ["$(A)"]}, "entry $$(A)"),
        ("entrypoint: own", {"command": ["typed"]}, "own typed"),
        ("command: file", {"entrypoint": ["other"]}, "other"),
        ("entrypoint: own", {"entrypoint": [], "command": ["typed"]}, "typed"),
        ("environment: [a.b=c]", {}, "env a.b=$(a.b) entry cmd"),
    ],
)
def test_a_run_has_the_words_that_docker_would_give_it(tmp_path, service, options, words):
    pod = run_command.pod_of(workload(tmp_path, service), run_command.Run("web", **options), {})
    container = run_command.gated(pod["spec"]["containers"][0], ImageStart(("entry",), ("cmd",)))
    assert container is not None
    assert container["command"] == [*run_command.GATE, *words.split()]


def test_the_gate_takes_one_line_and_leaves_the_rest_to_the_command():
    passed = subprocess.run([*run_command.GATE, "cat"], input=b"\nrest", capture_output=True, check=True)
    # The empty line is the gate's own: it tells the client that the output is connected.
    assert passed.stdout == b"\nrest"
    assert subprocess.run([*run_command.GATE, "echo", "ran"], input=b"", capture_output=True, check=False).stdout == b""


def test_an_exec_gets_its_folder_and_variables_as_they_were_typed():
    asked = exec_command.Exec("web", ["sh", "-c", "pwd; echo $A"], workdir="/", environment={"A": "$(x) y"})
    assert subprocess.check_output(exec_command.wrapped(asked), text=True) == "/\n$(x) y\n"


def test_a_user_is_looked_up_in_the_container():
    passwd, groups = "www:x:33:34::/home/www:/bin/sh", "staff:x:50:"
    assert exec_command.account_of("33", passwd, groups) == exec_command.Account(33, 34, "www", "/home/www")
    assert exec_command.account_of("7:staff", passwd, groups) == exec_command.Account(7, 50)
    with pytest.raises(UserError, match="no user 'ww'"):
        exec_command.account_of("ww", passwd, groups)


@pytest.mark.parametrize(
    ("source", "source_kind", "target", "target_kind", "result"),
    [
        ("/a/f", "file", "b", "folder", "b/f"),
        ("/a/f", "file", "b", "absent", "b"),
        ("/a/", "folder", "b", "folder", "b/a"),
        ("/a/.", "folder", "b", "folder", "b"),
        ("/a", "folder", "b/", "absent", "b"),
    ],
)
def test_a_copy_goes_where_docker_puts_it(source, source_kind, target, target_kind, result):
    assert archives.destination_of(source, source_kind, target, target_kind) == result


@pytest.mark.parametrize(
    "entries",
    [
        [("top/../../beside", tarfile.REGTYPE, "")],
        [("top/link", tarfile.SYMTYPE, ".."), ("top/link/beside", tarfile.REGTYPE, "")],
        [("top/link", tarfile.SYMTYPE, ".."), ("top/hard", tarfile.LNKTYPE, "top/link/private")],
    ],
)
def test_an_archive_of_a_container_stays_within_its_destination(tmp_path, entries):
    (tmp_path / "private").touch()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name, kind, link in [("top", tarfile.DIRTYPE, ""), *entries]:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, link
            writer.addfile(member)
    archive.seek(0)
    with pytest.raises(UserError, match="outside"):
        archives.unpack(archive, tmp_path / "copy", owners=False)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["copy", "private"]


def test_only_what_a_run_has_changed_is_copied_back(tmp_path):
    here, there = tmp_path / "here", tmp_path / "there"

    def packed(folder):
        archives.pack(folder, "0", archive := io.BytesIO(), follow=True, owners=False)
        archive.seek(0)
        return archive

    here.mkdir()
    for name in ("edited", "same", "deleted"):
        (here / name).write_text("old")
        os.utime(here / name, (1, 1))
    with tarfile.open(fileobj=packed(here)) as reader:
        sent = set(map(archives.entry_of, reader))
    archives.unpack(packed(here), there, owners=False)
    for path in (there / "edited", there / "made", here / "same"):
        path.write_text("new")
    (there / "deleted").unlink()
    archives.unpack(packed(there), here, owners=False, unchanged=sent)
    assert {each.name for each in here.iterdir() if each.read_text() == "new"} == {"edited", "made", "same"}
    assert (here / "deleted").exists()


def test_a_large_folder_is_not_copied_to_a_node(tmp_path):
    (tmp_path / "film").touch()
    os.truncate(tmp_path / "film", local_paths.MAX_BYTES + 1)
    with pytest.raises(UserError, match="has more than"):
        run_command.check(run_command.Run("web", volumes=[f"{tmp_path}:/in"]))


def test_an_attached_up_ends_with_the_code_of_a_container_that_has_ended_since():
    then = datetime(2026, 1, 1, tzinfo=UTC)
    db = Container("db-0", "db", "a", "running", restarts=1, exit_code=9, created_at=then)
    tests = Container("tests-1", "tests", "a", "restarting", exit_code=3, created_at=then)
    ending = Ending(["db", "tests"], on_exit=True, before={("db-0", "db", then): 1})
    assert ending.exit_code([db]) is None
    assert ending.exit_code([db, tests]) == 3
    assert ending.causes([db, tests]) == [tests]
    assert Ending(["db", "tests"]).exit_code([db, tests]) is None
    migrated = replace(db, state="exited", exit_code=0)
    running = replace(tests, state="running")
    assert Ending(["db", "tests"], True, exit_code_from="tests").exit_code([migrated, running]) == 143
    assert Ending(["db", "tests"], True, exit_code_from="tests", awaited=["db"]).exit_code([migrated, running]) is None


@pytest.mark.parametrize(("mode", "kept"), [(0o755, 0o755), (0o600, 0o600), (0o4711, 0o711)])
def test_cp_keeps_a_files_mode_except_for_setuid(tmp_path, mode, kept):
    (source := tmp_path / "source").write_text("true")
    source.chmod(mode)
    archives.pack(source, "script", archive := io.BytesIO(), follow=False, owners=False)
    archive.seek(0)
    archives.unpack(archive, tmp_path / "copy", owners=False)
    assert (tmp_path / "copy").stat().st_mode & 0o7777 == kept


@pytest.mark.parametrize("code", [400, 503])
async def test_a_run_without_a_shell_fails_if_its_input_breaks_off(monkeypatch, code):
    async def lines(*_):
        yield b"done"

    failure = errors.from_document({"message": "the attach has failed"}, code)
    monkeypatch.setattr(run_command, "started", AsyncMock(return_value={"running": {}}))
    monkeypatch.setattr(remote_command, "attach", AsyncMock(side_effect=failure))
    client, pod = Mock(namespace="p"), {"metadata": {"name": "run"}, "spec": {"containers": [{"name": "db"}]}}
    client.api.stream = lines
    # The node answers 400 for a command that has ended before anybody could attach.
    with contextlib.nullcontext() if code == 400 else pytest.raises(errors.StatusError, match="attach has failed"):
        await run_command.run_without_gate(client, pod, AsyncMock(), remote_command.Streams(len, len, lines()), Mock())


async def test_a_command_of_run_begins_only_once_its_output_arrives():
    shown = bytearray()
    streams = run_command.opening(Streams(shown.extend, print))
    process = await asyncio.create_subprocess_exec(*run_command.GATE, "echo", ".hi", stdin=PIPE, stdout=PIPE)
    assert process.stdin is not None
    assert process.stdout is not None
    assert streams.stdin is not None
    lines = aiter(streams.stdin)
    # The runtime has not connected the output yet, so the first answer is lost.
    process.stdin.write(await anext(lines))
    await process.stdout.read(1)
    process.stdin.write(await anext(lines))
    streams.stdout(await process.stdout.read(1))
    process.stdin.write(await anext(lines))
    streams.stdout((await process.communicate())[0])
    assert shown == b".hi\n"
