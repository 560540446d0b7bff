"""`move-out` says when Docker may run another image than the one that wrote the data."""

from unittest.mock import AsyncMock, Mock

import pytest

from cli.compose.convert.storage import local_docker
from cli.compose.verbs import left_behind


@pytest.mark.parametrize(("local", "warns"), [([], False), (["db@sha256:2"], False), (["db@sha256:1"], True)])
async def test_an_older_image_of_the_same_tag_is_named(monkeypatch, local, warns):
    monkeypatch.setattr(local_docker, "image_names", lambda _: local)
    pod = {"status": {"containerStatuses": [{"name": "db", "imageID": "docker.io/library/db@sha256:2"}]}}
    workload = {"spec": {"template": {"metadata": {}, "spec": {"containers": [{"name": "db", "image": "db"}]}}}}
    client, project = Mock(labelled=AsyncMock(return_value=[pod])), Mock(services={"db": {"image": "db"}})
    lines = await left_behind.images(client, project, Mock(workloads=[workload]))
    assert ["pull docker.io/library/db@sha256:2" in line for line in lines] == [True] * warns
