"""A service that relies on the addresses of a Docker network gets a note with the fix, and others get none."""

import pytest

from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.mounted import Mounted, Record
from cli.compose.notes import Weight
from kybern.api.wellknown import DNS_NAMES
from tests.unit.cli.compose.converted import converted, of_kind, texts


@pytest.mark.parametrize(
    ("keys", "file", "cure"),
    [
        ("command: redis-server /conf --sentinel", "", "dnsrr"),
        ("command: [redis-server, --cluster-enabled, 'yes']", "", "dnsrr"),
        ("", "sentinel monitor main redis 6379 1", "dnsrr"),
        ("environment: {ADDRESS: 'gcomm://a,b'}", "", "dnsrr"),
        ("deploy: {endpoint_mode: dnsrr}", "sentinel monitor main redis 6379 1", ""),
        ("", "host all all samenet md5", "pods' range"),
        ("command: dnsmasq --local-service", "", "pods' range"),
        ("", "# samenet matches the subnet\n# cluster-enabled yes", ""),
        ("network_mode: host", "local-service", ""),
    ],
)
def test_notes_about_addresses(tmp_path, keys, file, cure):
    (tmp_path / "conf").write_text(file)
    result = converted(tmp_path, f"services: {{a: {{image: a, volumes: ['./conf:/conf:ro'], {keys}}}}}")
    assert [cure in text for text in texts(result, Weight.DIFFERENCE)] == ([True] if cure else [])
    assert all(note.harmless for note in result.notes)


@pytest.mark.parametrize(
    ("keys", "moved_in", "names"),
    [
        ("volumes: [/data]", {}, ["db-0"]),
        ("volumes: ['data:/data']", {}, ["db-0"]),
        ("volumes: [/data]", {"db": "2a0f98f3a13d"}, ["2a0f98f3a13d"]),
        ("volumes: [/data], hostname: main", {"db": "2a0f98f3a13d"}, []),
        ("volumes: [/data], scale: 2", {}, []),
        ("volumes: [/data], network_mode: host", {}, []),
        ("", {}, []),
    ],
)
def test_other_services_resolve_the_host_name_of_a_single_container_with_data(tmp_path, keys, moved_in, names):
    settings = ConvertOptions(mounted=Mounted(record=Record(hostnames=moved_in)))
    result = converted(tmp_path, f"services: {{db: {{image: a, {keys}}}}}\nvolumes: {{data: }}", settings)
    assert of_kind(result, "Service")["db"]["metadata"]["annotations"][DNS_NAMES].split(",") == ["shop-db-1", *names]
