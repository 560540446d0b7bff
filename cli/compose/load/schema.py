"""The keys of `x-kybern` as a JSON schema for editors. The converter takes its lists of known keys from here."""

from __future__ import annotations

from kybern.document import Document

KEY = "x-kybern"
# Interpolating a variable always gives a string, so numbers and flags may be strings.
_TEXT = {"type": "string"}
_TEXTS = {"type": ["string", "array"], "items": _TEXT}
_NUMBER = {"type": ["integer", "string"]}
_FLAG = {"type": ["boolean", "string"]}
_OFF = {"const": False}


def _key(description: str, *forms: Document) -> Document:
    return {"description": description, **(forms[0] if len(forms) == 1 else {"anyOf": list(forms)})}


def _mapping(keys: Document, *required: str) -> Document:
    closed = {"additionalProperties": False, "patternProperties": {"^x-": {}}}
    return {"type": "object", "properties": keys, "required": list(required), **closed}


def _each(entry: Document) -> Document:
    return {"additionalProperties": entry}


LOGIN = {
    "url": _key("The server to ask, such as http://login:4180/.", _TEXT),
    "headers": _key("The headers of its answer that the service gets.", _TEXTS),
}
SITE = {
    "host": _key("One or more host names.", _TEXTS),
    "path": _key("One or more paths, such as /api.", _TEXTS),
    "port": _key("The container's port.", _NUMBER),
    "strip_path": _key("Whether the service gets requests without the path.", _FLAG),
    "redirect_from": _key("Host names that redirect to the first host.", _TEXTS),
    "redirect_to": _key("A URL to which these requests are redirected.", _TEXT),
    "password": _key("A secret of this file, with lines of USER:PASSWORD.", _TEXT, _OFF),
    "password_except": _key("The addresses or ranges that need no password.", _TEXTS, _OFF),
    "login": _key("A server that is asked about each request.", _TEXT, _mapping(LOGIN, "url"), _OFF),
    "allow": _key("The only addresses or ranges that may visit.", _TEXTS, _OFF),
    "rate_limit": _key("The requests of one client, such as 100/10s.", _TEXT, _OFF),
    "certificate": _key("A secret of this file, with a certificate chain in PEM.", _TEXT),
    "key": _key("A secret of this file, with the certificate's private key.", _TEXT),
    "headers": _key("Headers for all responses, by name. An empty value removes one.", {"type": "object"}, _OFF),
    "cors": _key("The origins whose scripts may call the site, such as https://app.example.", _TEXTS),
    "compress": _key("Whether text is sent with gzip.", _FLAG),
    "sticky": _key("Whether a cookie keeps each visitor with one replica.", _FLAG),
    "access_log": _key("Whether the nodes log the requests.", _FLAG),
    "error_page": _key("A config of this file, with the HTML to show while the site is down.", _TEXT, _OFF),
    "maintenance": _key("Whether visitors get the error page, with 503.", _FLAG),
    "maintenance_except": _key("The addresses or ranges that reach the service during maintenance.", _TEXTS, _OFF),
}
BACKUP = {
    "pre": _key("A command that runs before a backup.", _TEXTS),
    "post": _key("A command that runs after it.", _TEXTS),
    "pause": _key("Whether the container is paused for the backup.", _FLAG),
    "timeout": _key("How long a command may take, such as 5m.", _TEXT),
}
TASK = {
    "at": _key("A schedule such as '0 3 * * *' or '@daily'.", _TEXT),
    "command": _key("What to run; by default the service's command.", _TEXTS),
    "user": _key("The user that runs it.", _NUMBER),
    "time_zone": _key("A time zone such as Europe/Berlin.", _TEXT),
}
_SITE = {"anyOf": [_TEXT, _mapping(SITE)]}
SERVICE = {
    "autoheal": _key("Whether a container is restarted when its health check fails.", _FLAG),
    "backup": _key("What happens around a backup of the service's volumes.", _mapping(BACKUP)),
    "https": _key("The service's sites.", _SITE, {"type": "array", "items": _SITE}),
    "schedule": _key("Scheduled tasks, by name.", {"type": "object", **_each(_mapping(TASK))}),
}
VOLUME = {
    "class": _key("The storage class.", _TEXT),
    "size": _key("The size, such as 50g.", _NUMBER),
}
# The schema covers only `x-kybern`, so an editor can use it together with Compose's own schema.
SCHEMA = {
    "$schema": "http://json-schema.org/draft-07/schema#",
    "title": f"{KEY} in a Compose file",
    "properties": {
        "services": _each({"properties": {KEY: _mapping(SERVICE)}}),
        "volumes": _each({"properties": {KEY: _mapping(VOLUME)}}),
    },
}
