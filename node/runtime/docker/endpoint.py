"""Where a container engine listens. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from node.runtime.docker.errors import unavailable_error
from node.runtime.interface import ContainerRuntimeError


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The `path` of a Unix socket, or else a TCP `host` and `port`."""

    path: str = ""
    host: str = "localhost"
    port: int = 80

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Read `unix:///path` or `tcp://host:port`.

        Raises:
            ContainerRuntimeError: when the text is neither.
        """
        scheme, separator, rest = text.partition("://")
        if not separator or scheme not in ("unix", "tcp") or not rest:
            raise ContainerRuntimeError(f"the engine's endpoint must be unix:///path or tcp://host:port, not {text!r}")
        if scheme == "unix":
            return cls(path=rest)
        host, _, port = rest.rpartition(":")
        if not port.isdigit():
            raise ContainerRuntimeError(f"the engine's endpoint must name a port: {text!r}")
        return cls(host=host, port=int(port))

    def unreachable_error(self, cause: BaseException) -> ContainerRuntimeError:
        """The failure to connect, after which the request has had no effect."""
        where = f"unix://{self.path}" if self.path else f"tcp://{self.host}:{self.port}"
        return unavailable_error(f"at {where} cannot be reached", cause)
