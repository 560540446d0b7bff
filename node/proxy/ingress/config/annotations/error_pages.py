"""The page that visitors get while a site cannot answer, or is in maintenance. Pure.

HAProxy sends a page's file as it is, so nothing in it is syntax.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kybern import reasons
from kybern.api.records.ingress import ingress_annotations
from kybern.api.records.ingress.ingress_annotations import ERROR_PAGE, MAINTENANCE, MAINTENANCE_EXCEPT, MAX_PAGE_BYTES
from node.proxy.ingress.config.annotations.redirects import IS_CHALLENGE
from node.proxy.ingress.config.annotations.text import digest
from node.proxy.ingress.config.forwarding import CLIENT
from node.proxy.ingress.config.ownership import Problems, Source

# Answers with the backend's page.
UNAVAILABLE = "http-request deny deny_status 503"
DEFAULT_FILE = "unavailable.html"
DEFAULT_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Temporarily unavailable</title>
<body style="font-family: system-ui, sans-serif; max-width: 36em; margin: 20vh auto; padding: 0 1em">
<h1>This site is temporarily unavailable</h1>
<p>Please try again in a few minutes.</p>
</body>
</html>
"""
_RETRY_AFTER = 30
# After 502 and 504 the application may have acted on the request, so they must not invite a client to repeat it.
_HEADERS = {502: "", 503: f" hdr retry-after {_RETRY_AFTER}", 504: ""}


def directives(path: str) -> list[str]:
    """The lines that make a file the page of a section."""
    reply = f"content-type 'text/html; charset=utf-8' file {path} hdr cache-control no-store"
    return [f"http-error status {status} {reply}{more}" for status, more in _HEADERS.items()]


class SitePage:
    """What the annotations of one Ingress say about its page. Making one notes their problems."""

    def __init__(self, source: Source, annotations: Mapping[str, str], folder: str, problems: Problems) -> None:
        def ignore(key: str, why: str) -> None:
            problems.add(source, reasons.INVALID_ANNOTATION, f"the annotation {key} is ignored, as {why}")

        self._folder = folder
        self.in_maintenance = ingress_annotations.in_maintenance(annotations)
        if annotations.get(MAINTENANCE, "false") not in ("true", "false"):
            ignore(MAINTENANCE, "it must be true or false")
        self._exempt = ingress_annotations.networks_in(annotations.get(MAINTENANCE_EXCEPT, ""))
        if annotations.get(MAINTENANCE_EXCEPT) and not self._exempt:
            ignore(MAINTENANCE_EXCEPT, "it must be a list of addresses or CIDR ranges")
        self._text = annotations.get(ERROR_PAGE, "")
        if len(self._text.encode()) > MAX_PAGE_BYTES:
            ignore(ERROR_PAGE, f"it may have {MAX_PAGE_BYTES // 1024} KiB")
            self._text = ""
        # The files that its lines name.
        self.files: dict[str, str] = {}

    def lines(self) -> Iterator[str]:
        """The lines of a backend. They follow its restrictions, so a stranger does not learn of the maintenance."""
        if self._text:
            yield from directives(self._file("page", self._text, "html"))
        if self.in_maintenance:
            exempt = [IS_CHALLENGE]
            if listed := "".join(f"{network}\n" for network in self._exempt):
                exempt.append(f"{{ {CLIENT} -f {self._file('addresses', listed, 'list')} }}")
            yield f"{UNAVAILABLE} unless {' || '.join(exempt)}"

    @property
    def size(self) -> int:
        """The bytes that HAProxy keeps for each backend with these lines."""
        return len(_HEADERS) * len(self._text.encode())

    def _file(self, kind: str, text: str, suffix: str) -> str:
        name = f"{kind}{digest(text)}.{suffix}"
        self.files[name] = text
        return f"{self._folder}/{name}"
