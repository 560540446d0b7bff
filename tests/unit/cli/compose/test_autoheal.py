"""An unhealthy container is restarted only if its file asks for that."""

import pytest

from cli.compose.convert.service import one_off
from cli.compose.errors import ComposeError
from tests.unit.cli.compose.converted import converted, service

CHECK = "healthcheck: {test: check, interval: 5s, start_period: 1m}"
AUTOHEAL = "x-kybern: {autoheal: true}"


def test_the_check_restarts_the_service_after_its_start_period_and_never_a_one_off(tmp_path):
    workload, container = service(tmp_path, f"{CHECK}, {AUTOHEAL}")
    assert container["livenessProbe"] == container["readinessProbe"] | {"initialDelaySeconds": 65}
    assert "livenessProbe" not in one_off.template(workload, "web")["spec"]["containers"][0]


@pytest.mark.parametrize("check", ["{interval: 5s}", "{test: check, disable: true}"])
def test_it_is_refused_without_a_check(tmp_path, check):
    with pytest.raises(ComposeError, match="needs a `healthcheck`"):
        service(tmp_path, f"healthcheck: {check}, {AUTOHEAL}")


def test_the_label_restarts_nothing_and_names_the_key(tmp_path):
    result = converted(tmp_path, f"services: {{web: {{image: a, {CHECK}, labels: [autoheal=true]}}}}")
    assert "livenessProbe" not in str(result.manifests())
    assert [note.harmless for note in result.notes if AUTOHEAL in note.text] == [True]
