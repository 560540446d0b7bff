"""The fields through which ingress-nginx's configuration could be written stay text here."""

from __future__ import annotations

import re
import shlex

import pytest

from node.proxy.ingress.config.annotations import regexes
from node.proxy.ingress.config.annotations.policy import CLOSED
from node.proxy.ingress.config.compiler import Files
from tests.unit.node.proxy.ingress.annotated import ASKING, compiled

# What ends a word, a line or a quotation, or begins a sample or a variable.
BREAKS = ("\n", "\r", "\r\n ", " ", "\t", "'", "' ", '" ', "#\n", " #", "; ", "\\", "\\ ", "%[", "${", "}\n", "\0")


def injected(files: Files) -> list[str]:
    """The lines in which the word has become a directive, an argument, a sample or an entry of its own."""
    found = []
    for name, text in files.texts.items():
        for line in (line for line in text.splitlines() if "injected" in line):
            words = shlex.split(line, comments=True) if name == "haproxy.cfg" else line.split()
            formats = "" if " -m reg " in line or name != "haproxy.cfg" else words[-1]
            if any(word.startswith("injected") for word in words) or re.search(r"(%\[|\$\{)injected", formats):
                found.append(line)
    return found


@pytest.mark.parametrize(
    ("annotation", "start", "others"),
    [
        pytest.param("server-snippet", "deny all;", {}, id="CVE-2021-25742"),
        pytest.param("upstream-vhost", "a.test", {}, id="CVE-2021-25746-vhost"),
        pytest.param("auth-realm", "a", {"auth-type": "basic", "auth-secret": "users"}, id="CVE-2021-25746-realm"),
        pytest.param("auth-signin", "http://a.test/", ASKING, id="CVE-2021-25746-signin"),
        pytest.param("auth-snippet", "proxy_set_header A b;", ASKING, id="CVE-2021-25746-snippet"),
        pytest.param("cors-allow-origin", "http://a", {"enable-cors": "true"}, id="CVE-2021-25746-cors"),
        pytest.param("session-cookie-path", "/", {"affinity": "cookie"}, id="CVE-2021-25746-cookie"),
        pytest.param("configuration-snippet", "", {}, id="CVE-2023-5043"),
        pytest.param("permanent-redirect", "http://a.test/", {}, id="CVE-2023-5044"),
        pytest.param("auth-tls-verify-client", "on", {}, id="CVE-2024-7646"),
        pytest.param("auth-tls-match-cn", "CN=a", {}, id="CVE-2025-1097"),
        pytest.param("mirror-target", "http://a.test/", {}, id="CVE-2025-1098"),
        pytest.param("auth-url", "http://web.default.svc/", {}, id="CVE-2025-24514"),
        pytest.param("auth-proxy-set-headers", "headers", ASKING, id="CVE-2025-15566"),
        pytest.param("auth-method", "GET", ASKING, id="CVE-2026-1580"),
        pytest.param("rewrite-target", "/a", {}, id="CVE-2026-3288"),
        pytest.param("app-root", "/a#", {"x-forwarded-prefix": "#"}, id="CVE-2026-4342"),
    ],
)
def test_annotation_never_becomes_configuration(annotation: str, start: str, others: dict[str, str]) -> None:
    values = [f"{start}{text}injected{end}" for text in BREAKS for end in ("", f" {start}")]
    assert [line for value in values for line in injected(compiled("/", others | {annotation: value}))] == []


@pytest.mark.parametrize(
    "others",
    [
        pytest.param({}, id="CVE-2021-25745-CVE-2021-25748"),
        pytest.param({"use-regex": "true", "whitelist-source-range": "192.0.2.1"}, id="CVE-2022-4886"),
        pytest.param({"rewrite-target": "/$1"}, id="CVE-2026-24512"),
    ],
)
def test_path_never_becomes_configuration(others: dict[str, str]) -> None:
    paths = [f"{start}{text}injected" for start in ("/a", "/(a)") for text in BREAKS]
    assert [line for where in paths for line in injected(compiled(where, others))] == []


@pytest.mark.parametrize("name", ["other/users", "../other/users", "default/../other/users", "users/../../x"])
def test_auth_secret_names_no_file_and_no_other_namespace_cve_2025_24513(name: str) -> None:
    files = compiled("/", {"auth-type": "basic", "auth-secret": name})
    assert CLOSED in files.texts["haproxy.cfg"]
    assert not any(file.startswith("users") for file in files.texts)


@pytest.mark.parametrize("pattern", [r"/[\c](])|x[\c])]", r"/[[:^alpha:](])|x", r"/[\E](])|x"])
def test_class_cannot_hide_a_parenthesis(pattern: str) -> None:
    assert not regexes.is_supported(pattern)


def test_expressions_share_their_work_only_if_one_path_can_meet_them() -> None:
    shared = regexes.sharing(["/a/(.*)", "/A/b+c", "/b/(.*)", "/bc?", "/c/x|/d"])
    assert [expression.rivals for expression in shared.values()] == [3, 3, 3, 3, 5]
