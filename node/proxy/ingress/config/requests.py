"""What the proxy demands of every request, and the headers that it drops or sets. Pure.

Guards, authentication servers and backends must all read a request in the same way, so one that could be read in two
ways is refused. Every request pays for each line: `python -m bench.ingress` shows how much.
"""

from __future__ import annotations

from collections.abc import Iterator

from kybern.api.types.ingresses import HEALTH_PATH
from node.proxy.ingress.config.annotations.regexes import MAX_REQUEST_PATH
from node.proxy.ingress.config.forwarding import Forwarding

# Keys of the maps are a host and a path, and authentication servers get both inside a URL.
_HOST = r"^(?=.{1,260}$)(?:[\w-]++(?:\.[\w-]++)*+\.?|\[[0-9A-Fa-f:.]++\])(?::[0-9]{1,5})?$"
# A `..` segment would lead from a rule's path to one that no rule serves. Servers differ in what ends a segment.
_SEPARATOR = r"[/\\]|%2[Ff]|%5[Cc]"
_UPWARDS = rf"(?:{_SEPARATOR})(?:\.|%2[Ee]){{2}}(?:{_SEPARATOR}|[;?]|$)"
# HTTP/2 has absolute targets. HAProxy compares their host with the header.
_TARGET = (
    rf"^(?:https?://[\w.:\[\]-]++)?(?![^?]*?(?:{_UPWARDS}|%00))"
    rf"/[^\x00-\x20\x7f#?]{{0,{MAX_REQUEST_PATH - 1}}}+(?:\?[^\x00-\x20\x7f#]*+)?$"
)
# What backends believe of a proxy. `Proxy` becomes a CGI program's HTTP_PROXY, and `Connection` can name headers that
# the next proxy is to remove.
_OURS = (
    "^(?:connection|forwarded|http2-settings|proxy|ssl-client-.*"
    "|x-(?:real-ip|scheme|forwarded-(?:for|host|port|proto|scheme)|original-forwarded-(?:for|host)))$"
)

# Many backends take `X_Real_IP` or `X.Real.IP` for `X-Real-IP`.
ODD_HEADER = "[^A-Za-z0-9-]"
DROP_ODD_HEADERS = f"http-request del-header '{ODD_HEADER}' -m reg"


def checks(forwarding: Forwarding, *, keep_odd_headers: bool) -> Iterator[str]:
    """The frontend's first lines. They set `txn.host`, unless a client of HTTP/1.0 names none, and `txn.path`."""
    # HAProxy itself refuses a second Host header that differs.
    named = f"{{ req.fhdr(host,-1) -m reg '{_HOST}' }}"
    yield f"http-request deny deny_status 400 unless {named} || HTTP_1.0 !{{ req.fhdr(host) -m found }}"
    yield f"http-request deny deny_status 400 unless {{ url -m reg '{_TARGET}' }}"
    yield "http-request deny deny_status 405 if { method CONNECT TRACE }"
    yield f'http-request return status 200 content-type text/plain string "ok\\n" if {{ path {HEALTH_PATH} }}'
    yield from forwarding.read_headers()
    yield f"http-request del-header '{_OURS if keep_odd_headers else f'{_OURS}|{ODD_HEADER}'}' -m reg"
    yield "http-request set-var(txn.host) req.fhdr(host),lower,field(1,:),rtrim(.)"
    yield "http-request set-var(txn.path) path"
    yield "http-request add-header Connection upgrade if { req.fhdr(upgrade) -m found }"
    yield "http-request add-header X-Forwarded-Host %[req.fhdr(host)]"
    yield from forwarding.add_headers()
