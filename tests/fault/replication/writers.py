"""Eight processes that each overwrite a file and call fdatasync, for which ext4 would send bare flushes."""

from __future__ import annotations

import asyncio
from pathlib import Path

from tests.fault.replication.history import PORT

# A number is stored as a byte at that offset. Imports are slow in an emulated machine, hence `_socket`.
_SERVER = f"""
import _signal, _socket, os, time

def serve(connection):
    lines = open(connection)
    file = os.open("writer-" + next(lines).strip(), os.O_WRONLY | os.O_CREAT)
    os.ftruncate(file, 1 << 18)
    os.fsync(os.open(".", os.O_RDONLY))
    answers = open(connection, "w", buffering=1)
    print(started, file=answers)
    for line in lines:
        if line == "list\\n":
            numbers = 0
            for name in os.listdir():
                numbers |= int.from_bytes(open(name, "rb").read().rstrip(b"\\0"), "little")
            print(hex(numbers), file=answers)
        else:
            os.pwrite(file, b"\\1", int(line))
            os.fdatasync(file)
            print(file=answers)

started = time.time()
_signal.signal(_signal.SIGCHLD, _signal.SIG_IGN)
listener = _socket.socket()
listener.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEADDR, 1)
listener.bind(("", {PORT}))
listener.listen()
while True:
    connection, _ = listener._accept()
    if not os.fork():
        serve(connection)
        os._exit(0)
    os.close(connection)
"""


class Writers:
    """A `Workload`."""

    size = "32Mi"
    clients = 8
    pause = 2.0
    start_script = "cd /data && exec /usr/bin/python3 -I -S /writers.py"

    def install(self, root: Path) -> None:
        (root / "writers.py").write_text(_SERVER)

    def session(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> _Session:
        return _Session(reader, writer)


class _Session:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def begin(self, client: int) -> str:
        return await self._ask(str(client))

    async def commit(self, number: int) -> None:
        await self._ask(str(number))

    async def committed(self) -> set[int]:
        marks = int(await self._ask("list"), 16)
        return {number for number, mark in enumerate(marks.to_bytes(marks.bit_length() // 8 + 1, "little")) if mark}

    async def _ask(self, line: str) -> str:
        self._writer.write(f"{line}\n".encode())
        if not (answer := await self._reader.readline()).endswith(b"\n"):
            raise ConnectionResetError
        return answer.decode().strip()
