"""The advice for a Compose service leaves its project fit for the next apply."""

import msgspec
import pytest

from kybern import reasons
from kybern.api.types import Object
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.explain.compose import in_terms_of_the_file
from kybern.explain.model import broken
from kybern.explain.owners import edit, read_log, set_in
from kybern.findings import Finding, Ref

APP = Ref("Deployment", "app", "shop")
APPLY = "kybern compose -p shop -n shop -f FILE up -d"


@pytest.mark.parametrize(
    ("step", "project", "command"),
    [
        (set_in(APP, "", "resources"), "shop", APPLY),
        (edit(Ref("Job", "app", "shop"), ""), "shop", APPLY),
        (edit(APP, ""), "", "kubectl -n shop edit deployment/app"),
        (read_log(APP, "", "app-1"), "shop", "kubectl -n shop logs app-1"),
    ],
)
def test_a_change_goes_into_the_compose_file(step, project, command):
    subject = msgspec.convert({"metadata": {"namespace": "shop", "labels": {LABEL_COMPOSE_PROJECT: project}}}, Object)
    (finding,) = in_terms_of_the_file(subject, broken(APP, "", Finding(reasons.OUT_OF_MEMORY, "", step))).findings
    assert (finding.next.command, "mem_limit" in finding.next.text) == (command, command == APPLY)
