"""An image's /etc/passwd and /etc/group, which may hold anything."""

from __future__ import annotations

import tarfile

import pytest

from node.runtime.docker.groups import first_file, memberships
from node.runtime.interface import MAX_IMAGE_FILE_BYTES

PASSWD = "root:x:0:0::/:/bin/sh\nbroken\napp:x:1000:1000::/:/bin/sh\n"
GROUP = f"wheel:x:10:root\nstaff:x:50:other,app\nnone:x:60:\napps:x:70:apps\nhuge:x:{2**32}:app\nodd:x:-1:app\n:::\n"


@pytest.mark.parametrize(("user", "ids"), [("0", (10,)), ("1000", (50,)), ("app", (50,)), ("1234", ())])
def test_memberships(user: str, ids: tuple[int, ...]) -> None:
    assert memberships(user, PASSWD, GROUP) == ids


def archive(data: bytes, kind: bytes = tarfile.REGTYPE) -> bytes:
    entry = tarfile.TarInfo("group")
    entry.type, entry.size = kind, len(data)
    return entry.tobuf() + data + bytes(1024)


def test_only_the_whole_lines_of_a_regular_file_are_read() -> None:
    assert first_file(archive(b"a:x:1:app")) == "a:x:1:app"
    assert first_file(archive(b"a:x:1:app\nb:x:2:" + b"a" * MAX_IMAGE_FILE_BYTES)) == "a:x:1:app"
    assert first_file(archive(b"", tarfile.SYMTYPE)) == first_file(b"") == first_file(b"no archive") == ""
