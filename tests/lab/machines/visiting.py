"""Asks an address 20 times a second, each time on a new connection and without a second try, until its input ends.

Prints a line once the address answers, and in the end its figures as JSON. A second argument is the address of a name
server: then the first is a name, which is looked up for each request.
"""

from __future__ import annotations

import http.client
import json
import select
import socket
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing

_INTERVAL = 0.05
_TIMEOUT = 5.0
_SLOW = 1.0
_MAX_REQUESTS = 40_000


def resolve(name: str, server: str) -> str:
    """The last IPv4 address in the server's answer."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(_TIMEOUT / 2)
        sock.connect((server, 53))
        # One question, with recursion, for type A of class IN.
        query = bytes.fromhex("0001 0100 0001 0000 0000 0000") + labels + bytes.fromhex("00 0001 0001")
        sock.send(query)
        # As musl does. A server that is killed loses the one query that it has just read.
        if not select.select([sock], [], [], _TIMEOUT / 2)[0]:
            sock.send(query)
        answer = sock.recv(512)
    if answer[3] & 0xF or not any(answer[6:8]):
        raise OSError(f"no address, with the code {answer[3] & 0xF}")
    return socket.inet_ntoa(answer[-4:])


def visit(address: str, name_server: str = "") -> tuple[float, str]:
    """The seconds that a request took, and why it failed, if it did."""
    began, step = time.monotonic(), "look-up"
    try:
        name, colon, port = address.partition(":")
        address, step = resolve(name, name_server) + colon + port if name_server else address, "request"
        with closing(http.client.HTTPConnection(address, timeout=_TIMEOUT)) as connection:
            connection.request("GET", "/")
            failure = "" if connection.getresponse().read().startswith(b"hello") else "a wrong answer"
    except (OSError, http.client.HTTPException) as error:
        failure = f"{step}: {error!r}"
    return time.monotonic() - began, failure and f"{time.strftime('%X')} {failure}"


def main(address: str, name_server: str = "") -> None:
    for _ in range(600):
        if not visit(address, name_server)[1]:
            print("answered", flush=True)
            break
        time.sleep(_INTERVAL)
    with ThreadPoolExecutor(100) as pool:
        visits: list[Future[tuple[float, str]]] = []
        sent: list[float] = []
        while len(visits) < _MAX_REQUESTS and not select.select([sys.stdin], [], [], _INTERVAL)[0]:
            sent.append(time.time())
            visits.append(pool.submit(visit, address, name_server))
    results = [one.result() for one in visits]
    failures = [failure for _, failure in results if failure]
    troubled = [at for at, (took, failure) in zip(sent, results, strict=True) if failure or took > _SLOW]
    figures = {"requests": len(results), "slowest": round(max(results)[0], 2), "failures": failures}
    print(json.dumps({**figures, "troubled_until": max(troubled, default=0.0)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
