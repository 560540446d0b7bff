"""Which proxy a daemon takes from /etc/environment."""

import os

import pytest

from kybern.client import host_proxy
from tests.proxies import set_environment_file


@pytest.mark.parametrize(
    ("text", "proxy"),
    [
        ('PATH="/bin"\nhttps_proxy="http://p.example:3128/"\n', "http://p.example:3128/"),
        ("export HTTPS_PROXY='p.example:3128' # the office", "http://p.example:3128"),
        ("https_proxy=http://old.example\r\nhttps_proxy=http://p.example\r\n", "http://p.example"),
        ("https_proxy=http://me@corp:a/b#c:d%21@p.example", "http://me%40corp:a%2Fb%23c%3Ad%21@p.example"),
        ("https_proxy=http://me:secret@p.example:port", "http://p.example:port"),
        ("#https_proxy=http://p.example", None),
        ("http_proxy=http://p.example", None),
        ('https_proxy=http://p.example\nno_proxy="a.example, .shop.example"', None),
        ("https_proxy=http://p.example\nno_proxy=*", None),
    ],
)
def test_the_file_is_read_as_people_write_it(monkeypatch, tmp_path, text, proxy):
    set_environment_file(monkeypatch, tmp_path, text)
    assert host_proxy.proxy_for("https://s3.shop.example") == proxy
    assert not [name for name in os.environ if name.lower().endswith("_proxy")]


@pytest.mark.parametrize("host", ["localhost", "10.96.0.1", "10.244.1.5", "192.168.1.11:9000", "[fd00:10:96::1]"])
def test_private_addresses_are_exempt(monkeypatch, tmp_path, host):
    set_environment_file(monkeypatch, tmp_path, "https_proxy=http://p.example\nno_proxy=a.example")
    assert host_proxy.proxy_for(f"https://{host}") is None


@pytest.mark.parametrize(("name", "value"), [("HTTPS_PROXY", "http://unit.example"), ("NO_PROXY", "*")])
def test_a_variable_of_the_unit_overrides_the_whole_file(monkeypatch, tmp_path, name, value):
    set_environment_file(monkeypatch, tmp_path, "https_proxy=http://p.example\nhttp_proxy=http://p.example")
    monkeypatch.setenv(name, value)
    assert host_proxy.variables() == {name: value, name.lower(): value}
