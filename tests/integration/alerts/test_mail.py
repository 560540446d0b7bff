"""Mail through the real Apprise to a real SMTP server, with TLS and with logins as providers hand them out."""

import asyncio
import contextlib
import ssl
import subprocess

import pytest
from aiosmtpd.smtp import SMTP, AuthResult

from master.alerts import apprise_sender, transport
from master.alerts.messages import Message
from tests.receivers import Webhook, serving

pytestmark = pytest.mark.filterwarnings("ignore:('imghdr'|Session.login_data) is deprecated:DeprecationWarning")

MESSAGE = {"title": "Title", "body": "Body", "kind": "info"}
ADDRESSES = "?from=kybern@shop.example&to=you@shop.example"


@pytest.fixture
def context(tmp_path, monkeypatch):
    """The server's TLS, which the client trusts."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mail -keyout key"
    command += " -out certificate -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "certificate"))
    monkeypatch.setattr("socket.getfqdn", lambda *_: "client.example")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    return context


class Provider:
    def __init__(self, user="me", password="hunter2"):
        self.login, self.senders = (user.encode(), password.encode()), []

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        if tuple(login) == self.login:
            return AuthResult(success=True)
        return AuthResult(success=False, handled=False, message=f"535 {login.password.decode()} is no app password")

    async def handle_DATA(self, _server, session, envelope):  # noqa: N802
        if not session.authenticated:
            return "550 Relaying denied"
        self.senders.append(envelope.mail_from)
        return "250 OK"

    @contextlib.asynccontextmanager
    async def serving(self, *, starttls=None, tls=None):
        def session():
            return SMTP(self, tls_context=starttls, authenticator=self.authenticate, auth_require_tls=not tls)

        async with await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0, ssl=tls) as server:
            others = asyncio.all_tasks()
            yield server.sockets[0].getsockname()[1]
            await asyncio.gather(*asyncio.all_tasks() - others, return_exceptions=True)


async def send(start, port, options=""):
    plugin = apprise_sender.load(f"{start}127.0.0.1:{port}{ADDRESSES}{options}")
    return await asyncio.to_thread(apprise_sender.deliver, plugin, MESSAGE)


@pytest.mark.parametrize("password", ["ab/cd+e=", "P@ssw0rd!", "a#b?c&d", "a:b", "abcd efgh ijkl", "100%", "[x];\\"])
async def test_starttls_with_an_address_as_the_login(context, password):
    provider = Provider("me+k@shop.example", password)
    async with provider.serving(starttls=context) as port:
        assert await send(f"mailtos://me+k@shop.example:{password}@", port) == ""
    assert provider.senders == ["kybern@shop.example"]


async def test_port_465_gets_tls_at_once_and_an_encoded_login_is_decoded(context, monkeypatch):
    assert apprise_sender.load(f"mailtos://127.0.0.1:465{ADDRESSES}").secure_mode == "ssl"
    async with Provider("me@shop.example", "a/b").serving(tls=context) as port:
        monkeypatch.setattr(apprise_sender, "_SMTP_TLS_PORT", str(port))
        assert await send("mailtos://me%40shop.example:a%2Fb@", port) == ""


@pytest.mark.parametrize(
    ("start", "options", "problem"),
    [
        ("mailtos://me:x/y@", "", "it refuses the login with SMTP status 535: *** is no app password"),
        ("mailtos://", "", "it answers with SMTP status 550: Relaying denied"),
        ("mailto://me:hunter2@", "", "it offers no login; most servers do only with mailtos://"),
        ("mailtos://me:hunter2@", "&mode=ssl", "it does not speak TLS on this port"),
    ],
)
async def test_a_failure_has_the_servers_reason_and_no_password(context, start, options, problem):
    async with Provider().serving(starttls=context) as port:
        assert await send(start, port, options) == problem


async def test_an_untrusted_certificate_is_named(context, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    async with Provider().serving(starttls=context) as port:
        assert (await send("mailtos://me:hunter2@", port)).startswith("its certificate is not trusted: self")


@pytest.mark.parametrize(("start", "why"), [("me:grün@127.0.0.1", "ASCII"), ("me:hunter2@a_b!", "its server")])
def test_a_url_that_cannot_work_is_refused(start, why):
    with pytest.raises(apprise_sender.RefusedError, match=why):
        apprise_sender.load(f"mailtos://{start}{ADDRESSES}")


def test_a_login_that_is_an_address_is_the_default_sender_and_recipient():
    plugin = apprise_sender.load("mailtos://me@shop.example:hunter2@smtp.provider.example")
    assert (plugin.from_addr[1], plugin.targets[0][1]) == ("me@shop.example", "me@shop.example")
    assert plugin.smtp_host == "smtp.provider.example"


async def test_a_webhook_trusts_the_same_cas_as_mail(context, monkeypatch):
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("no_proxy", "*")
    hook = Webhook()
    hook.socket = context.wrap_socket(hook.socket, server_side=True)
    with serving(hook):
        assert await transport.send(f"jsons://{hook.address}/", Message("Title", "Body", "info")) == transport.Outcome()
