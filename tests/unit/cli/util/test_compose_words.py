"""Messages name objects as a Compose file does, and advise commands that work in the project's folder."""

import pytest

from cli.util.compose_advice import cause_lines
from cli.util.compose_selection import Selection
from cli.util.compose_words import is_routine, without_kinds
from kybern.findings import Finding, Next
from kybern.reasons import CRASHES


@pytest.mark.parametrize(
    ("text", "plain"),
    [
        ("statefulset/db created", "db created"),
        ("service/db-published removed", "ports of db removed"),
        ("Kept: persistentvolumeclaim/rows, ingress/shop.test.", "Kept: volume rows, site shop.test."),
        ("./service/web and job/a/b are paths", "./service/web and job/a/b are paths"),
        ("`kubectl delete ingress/old` removes it", "`kubectl delete ingress/old` removes it"),
    ],
)
def test_objects_lose_their_kinds(text, plain):
    assert without_kinds(text) == plain


@pytest.mark.parametrize(
    ("step", "hidden"),
    [("service/db removed", True), ("service/db-published removed", False), ("secret/users changed", False)],
)
def test_only_the_objects_that_go_along_with_a_service_are_hidden(step, hidden):
    assert is_routine(step) is hidden


@pytest.mark.parametrize(
    ("command", "advised"),
    [
        ("kubectl -n shop logs web-1 -c web --previous", "kybern compose -p shop logs --tail 50 web"),
        ("kubectl -n shop describe pod web-1", "kybern compose -p shop logs --tail 50 web"),
        ("kybern backup volume restore rows --fence n2 -n shop", "kybern backup volume restore shop/rows --fence n2"),
        ("kybern compose -p shop -n shop -f FILE up -d --build", "kybern compose -p shop up -d --build"),
    ],
)
def test_the_masters_advice_gets_the_users_own_options(command, advised):
    lines = cause_lines(
        Finding(CRASHES, "It crashes.", Next("Look", command)), "web", Selection(name="shop").with_options
    )
    assert lines[-1].strip() == advised


@pytest.mark.parametrize(
    ("cause", "plain"),
    [
        ("The data of rows is on node n2.", "The data of rows is on server n2."),
        ("The readiness probe of container node fails.", "The health check of container node fails."),
        ('Its last output: "listening on node 3"', 'Its last output: "listening on node 3"'),
    ],
)
def test_a_finding_gets_the_words_of_a_compose_file(cause, plain):
    lines = cause_lines(Finding(CRASHES, cause, Next("Look")), "web", Selection().with_options)
    assert lines[0] == f"Cause: {plain}"
