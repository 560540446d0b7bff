"""Silences gRPC's error logs about clients that disconnect before their response.

grpc.aio logs a traceback if it sees the failed write before the closed connection, and the two can come in either order
(`_handle_exceptions` in its server.pyx.pxi).
"""

from __future__ import annotations

import logging

import grpc.aio

# The message for a batch that started and then failed, as on a disconnect. One that cannot start ("Failed
# grpc_call_start_batch") is a bug and stays in the log.
_DISCONNECT_MESSAGE = 'Failed "execute_batch"'


def is_client_disconnect(error: BaseException | None) -> bool:
    """Whether gRPC raised this because the client disconnected."""
    return isinstance(error, grpc.aio.InternalError) and str(error).startswith(_DISCONNECT_MESSAGE)


class _DisconnectFilter(logging.Filter):
    """Reduces gRPC's disconnect errors to one DEBUG line."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether to log a record, which is changed when it is about a client that is gone."""
        if not record.exc_info or not is_client_disconnect(record.exc_info[1]):
            return True
        record.msg, record.args, record.exc_info = f"{record.getMessage()}: the client is gone", (), None
        record.levelno, record.levelname = logging.DEBUG, "DEBUG"
        return logging.getLogger(record.name).isEnabledFor(logging.DEBUG)


_FILTER = _DisconnectFilter()


def silence_disconnect_errors() -> None:
    """Make this process's gRPC servers log disconnects at DEBUG, without a traceback."""
    # Adding the same filter twice has no effect.
    logging.getLogger("grpc._cython.cygrpc").addFilter(_FILTER)
