"""A docker-py client whose call another thread can end.

docker-py has no way to cancel a call, and its own adapter opens a connection for each URL and keeps 25 of them. So each
client gets an adapter with one connection, whose socket `Caller.abort` shuts down.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from typing import Any, TypeVar

import urllib3
from docker import APIClient
from docker.errors import APIError, DockerException
from docker.transport.basehttpadapter import BaseHTTPAdapter
from typing_extensions import override

from node.runtime.docker import timeouts
from node.runtime.docker.endpoint import Endpoint
from node.runtime.docker.errors import ConnectionLostError, EngineError
from node.runtime.interface import ContainerRuntimeError

T = TypeVar("T")


class Caller:
    """Makes one call at a time, in the version `api`. It has no timeout of its own: its user aborts a late call."""

    def __init__(self, endpoint: Endpoint, api: str) -> None:
        self.api = api
        self.is_aborted = False
        self._endpoint = endpoint
        self._client: APIClient | None = None
        self._socket: socket.socket | None = None

    def run(self, work: Callable[..., T], *arguments: Any) -> T:
        """Call `work` with the client and the arguments. Blocks.

        Raises:
            EngineError: when the engine answers with an error.
            ContainerRuntimeError: with `unavailable` when the engine does not answer.
        """
        try:
            self._client = self._client or self._new_client()
            return work(self._client, *arguments)
        except APIError as error:
            status = error.status_code or 500
            raise EngineError(status, str(error.explanation or f"HTTP {status}")) from error
        except DockerException as error:
            raise ContainerRuntimeError(f"docker-py refuses the call: {error}") from error
        except ValueError as error:
            raise ContainerRuntimeError(f"the engine's answer is not JSON: {error}") from error
        # The errors of requests are OSErrors.
        except OSError as error:
            raise ConnectionLostError(error) from error

    def abort(self) -> None:
        """Make the current call and all later calls fail at once. Any thread may call this."""
        self.is_aborted = True
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection. No call may be running."""
        if self._client is not None:
            self._client.close()

    def _new_client(self) -> APIClient:
        # The adapter decides where requests go, so this address is only a name.
        client = _Client("tcp://localhost:2375", version=self.api)
        client.timeout = None  # type: ignore[assignment] # docker-py documents None, and its stubs lack it.
        # Neither proxies nor .netrc of the environment have anything to do with the engine.
        client.trust_env = False
        client.mount("http://", _Adapter(_Pool(self._endpoint.host, self._endpoint.port, dial=self._dial)))
        return client

    def _dial(self) -> socket.socket:
        endpoint = self._endpoint
        try:
            with contextlib.ExitStack() as on_failure:
                if endpoint.path:
                    self._socket = on_failure.enter_context(socket.socket(socket.AF_UNIX))
                    self._socket.settimeout(timeouts.CONNECT)
                    self._socket.connect(endpoint.path)
                else:
                    address = endpoint.host, endpoint.port
                    self._socket = on_failure.enter_context(socket.create_connection(address, timeouts.CONNECT))
                    self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # An abort that came before the connection has found nothing to shut down.
                if self.is_aborted:
                    raise ConnectionAbortedError("the call was given up")
                self._socket.settimeout(None)
                on_failure.pop_all()
        except OSError as error:
            raise endpoint.unreachable_error(error) from error
        return self._socket


class _Client(APIClient):
    """Ignores the `config.json` of the agent's user, in which one odd login would make every call fail."""

    @property
    def _general_configs(self) -> dict[str, Any]:
        # docker-py has no argument for this, and it reads the file again if the settings are empty.
        return {"auths": {}}

    @_general_configs.setter
    def _general_configs(self, _: object) -> None:
        pass


class _Connection(urllib3.connection.HTTPConnection):
    def __init__(self, *, dial: Callable[[], socket.socket], **options: Any) -> None:
        super().__init__(**options)
        self._dial = dial

    @override
    def connect(self) -> None:
        self.sock = self._dial()


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _Connection


class _Adapter(BaseHTTPAdapter):
    def __init__(self, pool: _Pool) -> None:
        super().__init__()
        self._pool = pool

    @override
    def get_connection(self, url: Any, proxies: Any = None) -> _Pool:
        return self._pool

    @override
    def close(self) -> None:
        super().close()
        self._pool.close()
