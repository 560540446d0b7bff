"""Which plugins a write passes, and in which order."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from kybern.api.resources import LEASES, PODS, SECRETS
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.chain import Chain
from master.interface import User


def plugin(name, **attributes):
    async def admit(request):
        request.warnings.append(name)

    return SimpleNamespace(admit=admit, **attributes)


@pytest.mark.parametrize("phase", ["admit", "validate"])
@pytest.mark.parametrize(
    ("resource", "passed"),
    [
        (PODS, ["pods", "all", "both"]),
        (replace(PODS, unconverted=True), ["pods", "all", "both"]),
        (SECRETS, ["all", "both"]),
        (LEASES, ["all"]),
        (replace(PODS, group="example.org", defined_by="1/1"), ["all"]),
    ],
)
async def test_a_write_passes_the_plugins_for_its_resource_in_their_order(phase, resource, passed):
    plugins = [plugin("pods", only_for=(PODS,)), plugin("all"), plugin("both", only_for=(SECRETS, PODS))]
    request = AdmissionRequest(User("dev"), Operation.CREATE, resource, "default", "web")
    await getattr(Chain(plugins, plugins), phase)(request)
    assert request.warnings == passed
