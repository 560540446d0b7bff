"""Whatever a tenant writes into the keys of tests/tenants/keys.txt has no effect outside the namespace."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import posixpath
import shlex
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kybern.api import resources
from kybern.api.syntax.file_names import FileName, FileNameError, below
from kybern.api.types import Pod
from kybern.api.types.base import ObjectMeta
from kybern.config.models import KeptLogs
from kybern.formatting import argument
from master.controllers.workloads.jobs import plan
from master.migrations import tolerations
from node.agent.log_keeper import LogKeeper
from node.agent.pleg import PLEG
from node.runtime.logs.archive import LogArchive
from node.volumes.interface import run_inline
from tests.property.tenant_objects import SHORT_TEXTS, fill_cluster, keys_by_kind
from tests.seeds import tiered
from tests.tenants.readers import LARGEST, SHAPES, readers, text_of
from tests.unit.node.agent.bench import Bench, pod, scenario
from tests.virtual_time import virtual

LONG_TEXTS = {"words": "word " * (LARGEST // 5), "digits": "9" * LARGEST, "nesting": '{"a":' * (LARGEST // 5)}
TEXTS = st.text() | st.text("./-a \0\n'$")


@given(TEXTS)
def test_a_file_name_names_an_entry_of_its_folder(text: str) -> None:
    with contextlib.suppress(FileNameError):
        assert posixpath.split(posixpath.normpath(below(Path("/a/b"), FileName(text)))) == ("/a/b", text)


@given(TEXTS)
def test_an_argument_is_one_word_and_no_option(text: str) -> None:
    word = argument(text)
    assert shlex.split(word) == [word]
    assert not word.startswith("-")
    assert set(word).isdisjoint("$`;&|<>()")


@pytest.mark.parametrize("text", ["{folder}/outside", "../../../outside"])
def test_no_annotation_of_a_pod_touches_a_file_outside_the_folders_of_the_agent(tmp_path: Path, text: str) -> None:
    async def steps(node: Bench) -> None:
        node.client.put(resources.NAMESPACES, {"metadata": {"name": "default"}})
        # An agent with a fake runtime keeps no logs by itself.
        archive, pleg = LogArchive(tmp_path / "node/logs", KeptLogs()), PLEG(node.runtime, node.network)
        keeper = LogKeeper(archive, node.client, node.start().pods, pleg, node.clock, run_inline)
        async with asyncio.TaskGroup() as tasks:
            keeping = tasks.create_task(keeper.run())
            for number, key in enumerate(keys_by_kind()["Pod"]):
                document = pod(f"p{number}")
                annotations = {key: text.format(folder=tmp_path)}
                document["metadata"] |= {"annotations": annotations, "finalizers": ["example.com/wait"]}
                node.client.put(resources.PODS, document)
            await asyncio.sleep(10)
            keeping.cancel()
        assert archive.noted()
        assert await node.containers()

    (tmp_path / "node").mkdir()
    scenario(tmp_path / "node", steps)
    assert not list(tmp_path.rglob("outside*"))


@pytest.mark.parametrize("sort", tiered(["short", *LONG_TEXTS]))
@virtual
async def test_no_key_changes_the_findings_of_others_or_crashes_a_controller(sort, caplog):
    await fill_cluster(LONG_TEXTS.get(sort))
    assert [r.getMessage()[:200] for r in caplog.records if r.exc_info or r.levelno >= logging.ERROR] == []


@pytest.mark.parametrize("sort", LONG_TEXTS)
def test_annotations_that_are_read_only_after_a_failure_may_hold_any_text(sort: str) -> None:
    annotated = Pod(metadata=ObjectMeta(annotations=dict.fromkeys(keys_by_kind()["Pod"], LONG_TEXTS[sort])))
    assert asyncio.run(tolerations._stated(Mock(), annotated)) == set()
    assert plan.attempt_of(annotated) == plan.Attempt(0, 0)


def test_the_parsers_of_backups_proxies_and_nodes_take_any_text() -> None:
    assert "nginx.ingress.kubernetes.io/session-cookie-path" in [name for name, _, _ in readers()]
    for _, length, read in readers():
        for text in (*SHORT_TEXTS, *(text_of(shape, length) for shape in SHAPES)):
            read(text)
