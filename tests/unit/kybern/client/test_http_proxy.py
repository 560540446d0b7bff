"""The proxy that commands use is the one that kubectl would."""

import pytest
from yarl import URL

from kybern.client.http_proxy import proxy_for


@pytest.mark.parametrize(
    ("host", "no_proxy", "direct"),
    [
        ("192.0.2.1", "", False),
        ("127.0.0.1", "", True),
        ("localhost", "", True),
        ("[::1]", "", True),
        ("192.0.2.1", "localhost, 192.0.2.0/24", True),
        ("192.0.2.1", "198.51.100.0/24", False),
        ("192.0.2.1", "192.0.2.1:6443", True),
        ("192.0.2.1", "192.0.2.1:443", False),
        ("[2001:db8::1]", "2001:db8::/32", True),
        ("api.example.com", "Example.com", True),
        ("api.example.com", "*.example.com", True),
        ("example.com", ".example.com", False),
        ("notexample.com", "example.com", False),
        ("example.com", "*", True),
    ],
)
def test_no_proxy(host, no_proxy, direct):
    environment = {"https_proxy": "proxy.example:3128", "NO_PROXY": no_proxy}
    assert proxy_for(URL(f"https://{host}:6443/api"), environment) == (None if direct else "http://proxy.example:3128")
