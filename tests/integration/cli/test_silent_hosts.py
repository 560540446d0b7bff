"""A query gives up early on a machine that is off, and not on a daemon that is slow."""

import asyncio
import resource
import socket

from kybern.bootstrap.silent_hosts import unless_off


async def test_a_slow_daemon_gets_its_time():
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert await unless_off(f"127.0.0.1:{server.getsockname()[1]}", asyncio.sleep(1.2, "answer")) == "answer"


async def test_a_host_that_answers_no_packet_is_given_up():
    # With a full backlog, Linux drops each SYN.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        assert await unless_off(f"127.0.0.1:{server.getsockname()[1]}", asyncio.sleep(60, "answer")) is None


async def test_without_a_free_file_descriptor_a_query_gets_its_time():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        answer = await unless_off("127.0.0.1:1", asyncio.sleep(0.5, "answer"))
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert answer == "answer"
