"""The user's proxy does not get the requests to a lab."""

from lab.environment import proxy_exceptions


def test_labs_are_added_to_the_users_own_exceptions():
    variables = proxy_exceptions({"HTTPS_PROXY": "http://proxy.example", "no_proxy": ".corp.example"})
    assert variables["NO_PROXY"] == variables["no_proxy"]
    assert {".corp.example", "127.0.0.1", "10.99.0.0/16"} <= set(variables["NO_PROXY"].split(","))


def test_nothing_is_set_without_a_proxy():
    assert proxy_exceptions({"no_proxy": ".corp.example"}) == {}
