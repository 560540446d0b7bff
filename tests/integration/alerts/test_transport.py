"""Messages through the real Apprise, to receivers on loopback."""

import base64
import inspect
import re
import socket
from pathlib import Path

import apprise
import pytest
from apprise.plugins.slack import NotifySlack
from apprise.plugins.telegram import NotifyTelegram

from master.alerts import apprise_sender, transport
from master.alerts.messages import Message
from tests.receivers import MailServer, Webhook, serving

# Apprise imports it.
pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")

TEXT = '<!channel> @here <@U1> <b>&amp; *bold* [click](http://127.0.0.1/) :smile: \\n "x" web@sha256:0a'
MESSAGE = {"title": "[c] Critical: Crashes deployment/web", "body": f"{TEXT}\n\nLook:\nkybern why", "kind": "failure"}


@pytest.fixture
def hook(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with serving(Webhook()) as server:
        yield server


def delivered(hook, plugin):
    assert apprise_sender.deliver(plugin, MESSAGE) == ""
    (request,) = hook.requests
    return request


def test_json_gets_the_text_as_it_is_whatever_the_url_asks_for(hook):
    body = delivered(hook, apprise_sender.load(f"json://{hook.address}/?format=html&emojis=yes")).body
    assert (body["title"], body["message"], body["type"]) == tuple(MESSAGE.values())


def test_a_webhook_gets_its_query_without_the_options_of_apprise(hook):
    url = f"json://me@a.example:a/b@{hook.address}/hook?apiKey=a%2Bb&verify=no&rto=9&method=post&+X-A=b&-format=c"
    request = delivered(hook, apprise_sender.load(url))
    assert request.path == "/hook?apiKey=a%2Bb&format=c"
    assert request.headers["Authorization"] == f"Basic {base64.b64encode(b'me@a.example:a/b').decode()}"


def test_ntfy_gets_plain_text_and_no_header_of_it(hook):
    request = delivered(hook, apprise_sender.load(f"ntfy://{hook.address}/topic?mode=private&format=markdown"))
    assert request.body == {"topic": "topic", "title": MESSAGE["title"], "message": MESSAGE["body"]}
    assert [name for name in request.headers if name.startswith("X-")] == []


@pytest.mark.parametrize("url", ["json://{}/", "form://{}/", "ntfy://{}/topic?mode=private"])
def test_a_redirect_is_no_delivery(hook, url):
    hook.status = 301
    problem = apprise_sender.deliver(apprise_sender.load(url.format(hook.address)), MESSAGE)
    assert (problem, hook.requests) == ("it redirects with HTTP status 301; use the URL that it leads to", [])


def test_mail_is_plain_text():
    with serving(MailServer()) as server:
        plugin = apprise_sender.load(f"mailto://{server.address}?from=kybern@example.org&to=admin@example.org")
        assert apprise_sender.deliver(plugin, MESSAGE) == ""
    (mail,) = server.messages
    assert (mail["Subject"], mail.get_content_type()) == (MESSAGE["title"], "text/plain")
    assert mail.get_content().splitlines() == MESSAGE["body"].splitlines()
    assert server.recipients == ["<admin@example.org>"]


def test_slack_gets_no_mention_and_no_markup(hook):
    # Its URLs have no host, so the plugin is made by hand.
    plugin = NotifySlack(token_a="A", token_b="B", token_c="C")  # type: ignore[no-untyped-call]
    plugin.webhook_url = f"http://{hook.address}"
    body = delivered(hook, plugin).body
    text = body["attachments"][0]["text"]
    assert body["mrkdwn"] is False
    assert not re.search("<|@here", text)
    assert text.replace("\u200b", "").startswith("&lt;!channel&gt; @here &lt;@U1&gt; &lt;b&gt;&amp;amp; *bold*")


def test_telegram_gets_escaped_text(hook):
    plugin = NotifyTelegram(bot_token="123456789:abcdefg_hijklmnop", targets=["1"])  # type: ignore[no-untyped-call]
    plugin.notify_url = f"http://{hook.address}/bot"
    text = delivered(hook, plugin).body["text"]
    assert re.findall("<.*?>", text) == ["<b>", "</b>"]
    assert "&lt;b&gt;&amp;amp;" in text
    assert "@here" not in text


@pytest.mark.parametrize("url", ["mmost://{}/token", "json://{}/?:message=text"])
def test_a_chat_that_renders_everything_gets_no_mention_and_no_link(hook, url):
    text = delivered(hook, apprise_sender.load(url.format(hook.address))).body["text"]
    assert not re.search(r"<!channel|@here|<@|\]\(", text)
    assert "web@sha256:0a" in text
    assert TEXT in text.replace("\u200b", "")


def test_every_plugin_that_uses_the_host_is_refused():
    """A new version of Apprise may bring one."""
    folder = Path(inspect.getfile(apprise)).parent / "plugins"
    local = re.compile(r"subprocess|os\.system|ctypes|AF_UNIX|import (syslog|hid|cups|dbus|gi|win32\w+)\b")
    names = {path.relative_to(folder).parts[0] for path in folder.rglob("*.py") if local.search(path.read_text())}
    assert {"macosx.py"} < names <= {f"{name}.py" for name in apprise_sender.LOCAL_PLUGINS}


@pytest.mark.parametrize(
    ("url", "why"),
    [
        *((f"{scheme}://127.0.0.1/", "of the master") for scheme in ("syslog", "DBUS", "kde", "macosx", "gnome")),
        ("mailto://127.0.0.1?from=a@example.org&PGPPRV={file}", "name files"),
        ("workflows://127.0.0.1/id/signature?template={file}", "name files"),
        ("http://127.0.0.1/hunter2", "jsons://"),
        ("json://127.0.0.1/a json://127.0.0.1/b", "one URL"),
        ("", "one URL"),
    ],
)
def test_urls_that_are_refused(url, why, tmp_path):
    with pytest.raises(apprise_sender.RefusedError, match=why):
        apprise_sender.load(url.format(file=tmp_path / "file"))


async def test_the_process_sends_and_says_why_not_without_the_url(hook, capfd):
    url, message = f"json://me:hunter2@{hook.address}/hunter2?optional=yes", Message("Title", "Body", "info")
    assert await transport.send(url, message) == transport.Outcome()
    assert [request.body["message"] for request in hook.requests] == ["Body"]
    hook.status = 403
    assert await transport.send(url, message) == transport.Outcome("it answers with HTTP status 403: ok")
    assert (await transport.send("hunter2://127.0.0.1/", None)).refused
    assert "hunter2" not in "".join(capfd.readouterr())


async def test_a_receiver_that_is_down_and_one_that_hangs(hook, monkeypatch):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert apprise_sender.deliver(apprise_sender.load(f"json://{address}"), MESSAGE) == "it refuses the connection"
        assert await transport.ping(f"http://{address}/hunter2") == "it cannot be reached: Connection refused"
        listener.listen()
        monkeypatch.setattr(transport, "SEND_TIMEOUT", 1)
        outcome = await transport.send(f"json://{address}", Message("Title", "Body", "info"))
        assert outcome == transport.Outcome("it did not answer within 1 s, or this master is overloaded")


async def test_the_heartbeat(hook):
    assert await transport.ping(f"http://{hook.address}/ping/1") == ""
    assert [request.path for request in hook.requests] == ["/ping/1"]
    hook.status = 404
    assert await transport.ping(f"http://{hook.address}/") == "it answers with HTTP status 404"
    assert await transport.ping(f"ftp://{hook.address}/") == "its URL must begin with https:// or http://"
