"""A service that relies on the addresses of a Docker network is told the cure, and others are told nothing."""

import pytest

from kybern.admin.compose.notes import Weight
from tests.unit.kybern.admin.compose.converted import converted, texts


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
