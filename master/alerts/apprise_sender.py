"""The program that `transport.send` runs: sends one message through Apprise, and prints the outcome as JSON.

It is the only module that imports Apprise. Apprise's messages may quote the URL, so they are redacted.
"""

from __future__ import annotations

import json
import logging
import os
import re
import signal
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

import apprise
from apprise.plugins import N_MGR, url_to_dict

from master.alerts import failures, urls

# Plugins that use the master's own programs, devices, log or desktop, or need a file of keys.
LOCAL_PLUGINS = frozenset(
    {"blink1", "cups", "dbus", "fcm", "glib", "gnome", "growl", "macosx", "swiftdialog", "syslog", "vapid", "windows"}
)
_FILE_OPTION = re.compile(r"template|pgp.*|wkd|.*file")
# These options would hide a failure, interpret the text as markup, or split the text into several messages.
_IGNORED_OPTIONS = ("optional", "retry", "wait", "format", "emojis", "overflow")
# The clients of these plugins show text verbatim. Any other plugin may deliver to a chat.
_VERBATIM_PLUGINS = frozenset({"custom_form", "custom_json", "custom_xml", "email", "ntfy"})
# The start of a mention or a link that chats act on even in plain text; not the @ of an address or a digest.
_ACTIVE = re.compile(r"(?<![A-Za-z0-9])@|@(?=(?i:all|channel|everyone|here|room))|<(?=[!#@]|\w+:)|\](?=\()")
_ZERO_WIDTH_SPACE = "\u200b"
# A receiver that is slower than Apprise's 4 s would get each message again and again.
_READ_TIMEOUT = 20
_WEBHOOK_PLUGINS = frozenset({"custom_form", "custom_json", "custom_xml"})
# Options that every plugin takes without listing them.
_LOGIN_OPTIONS = ("user", "pass", "password", "port")
_SMTP_TLS_PORT = "465"
_ADDRESS = re.compile(r"[\w.+-]+@[\w-]+(\.[\w-]+)+")
_SCHEMES = "a webhook begins with jsons:// or json://, and mail with mailtos://"
_MAIL_FORM = "write mailtos://USER:PASSWORD@HOST?from=ADDRESS&to=ADDRESS, with the password percent-encoded"


class RefusedError(Exception):
    """A receiver's URL is invalid, or uses a service or an option that Kybern does not allow."""


def load(url: str) -> Any:
    """Validate a receiver's URL and return the configured Apprise plugin for it. Nothing is sent.

    Raises:
        RefusedError: when the URL is invalid or not allowed. The message quotes no part of the URL.
    """
    url = urls.with_encoded_login(url)
    if len(url.split()) != 1:
        raise RefusedError("it must be one URL, without spaces")
    options: dict[str, Any] | None = url_to_dict(url)  # type: ignore[no-untyped-call]
    if options is None:
        raise RefusedError(f"Apprise does not know this URL; {_SCHEMES}")
    kind = N_MGR[options["schema"]]
    if _name_of(kind) in LOCAL_PLUGINS:
        raise RefusedError("this service would use programs, files or devices of the master")
    if any(_FILE_OPTION.fullmatch(name.lower()) for name in options.get("qsd") or ()):
        raise RefusedError("options that name files, such as `template` and `pgpprv`, are not allowed")
    for name in _IGNORED_OPTIONS:
        options.pop(name, None)
    is_mail = _name_of(kind) == "email"
    if is_mail:
        _complete_mail(options)
    if _name_of(kind) in _WEBHOOK_PLUGINS:
        known = {*kind.template_args, *_LOGIN_OPTIONS, *_IGNORED_OPTIONS}
        options["params"] = urls.other_parameters(url, known) | options["params"]
    options = {"rto": _READ_TIMEOUT, **options, "overflow": "truncate"}
    # Without images, a reader's client fetches nothing from Apprise's site.
    asset = apprise.AppriseAsset(
        app_id="Kybern",
        app_desc="Kybern",
        interpret_emojis=False,
        image_url_mask="",
        image_url_logo="",
        # A redirect turns the POST into a GET without the message, which then succeeds.
        http_redirects=False,
    )
    plugin = apprise.Apprise.instantiate(options, asset=asset)
    if is_mail:
        _check_mail(plugin)
    if plugin is None:
        raise RefusedError("Apprise cannot use this URL: a part of it is wrong, or the service needs another package")
    return plugin


def _complete_mail(options: dict[str, Any]) -> None:
    """Add the mail options that a URL implies: TLS for port 465, and the login as the sender's address."""
    if str(options.get("port")) == _SMTP_TLS_PORT:
        options.setdefault("secure_mode", "ssl")
    # Apprise would put the server's name behind the @, and use that address as the sender and the default recipient.
    login = unquote(options.get("user") or "")
    if not options.get("from_addr") and not options.get("smtp_host") and _ADDRESS.fullmatch(login):
        options["from_addr"] = login


def _check_mail(plugin: Any) -> None:
    """Raise RefusedError if a mail URL lacks a valid server or recipient, or has a login that is not ASCII."""
    if plugin is None or not plugin.smtp_host or not plugin.targets:
        raise RefusedError(f"its server, sender, recipient or mode is not valid; {_MAIL_FORM}")
    if plugin.password and not f"{plugin.user}{plugin.password}".isascii():
        raise RefusedError("Python's mail client takes only ASCII characters in a login and a password")


def deliver(plugin: Any, message: Mapping[str, str]) -> str:
    """Send a message as plain text. Return a description of the failure, or an empty string on success."""
    body = message["body"]
    # A webhook with renamed fields usually belongs to a chat service.
    if _name_of(type(plugin)) not in _VERBATIM_PLUGINS or getattr(plugin, "payload_extras", None):
        body = _ACTIVE.sub(rf"\g<0>{_ZERO_WIDTH_SPACE}", body)
    # Apprise gives the cause of a failure only in its log, and only at the debug level.
    logging.getLogger("apprise").setLevel(logging.DEBUG)
    logged: list[str] = []
    if apprise.Apprise(plugin).notify(
        body,
        message["title"],
        notify_type=message["kind"],
        body_format=apprise.NotifyFormat.TEXT,
        log_callback=lambda entry, _: logged.append(entry.message),
        log_level=logging.DEBUG,
    ):
        return ""
    url = plugin.url(privacy=False)
    return failures.describe(logged, lambda text: urls.redact(text, url, plugin.user or "", plugin.password or ""))


def _name_of(plugin: type) -> str:
    """Return the name of an Apprise plugin's module, such as "email"."""
    return plugin.__module__.removeprefix("apprise.plugins.").partition(".")[0]


def main() -> None:
    """Read a URL and a message from `KYBERN_ALERT`, send the message if there is one, and print the outcome."""
    request = json.loads(os.environ.pop("KYBERN_ALERT"))
    # SIGTERM is ignored so that the message is finished when the master stops; otherwise the next sender would repeat
    # the message. The alarm ends this process if the master has died and cannot kill it.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.alarm(request["timeout"] + 5)
    try:
        plugin = load(request["url"])
    except RefusedError as error:
        print(json.dumps({"problem": str(error), "refused": True}))
    else:
        print(json.dumps({"problem": deliver(plugin, request["message"]) if request["message"] else ""}))


if __name__ == "__main__":
    main()
