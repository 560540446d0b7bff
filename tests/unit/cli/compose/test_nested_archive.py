"""An archive that is nested for Docker has the same members below a folder, however its bytes are split."""

import io
import tarfile

import pytest

from cli.compose.convert.storage.nested_archive import NestedArchive

# The pax records of these names have lengths just below and above 100, where the length gets a further digit.
NAMES = ["caf\udce9 \n=", *("n" * length for length in (*range(83, 90), 250))]


def packed():
    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w") as archive:

        def add(name, **fields):
            member = tarfile.TarInfo(f"./{name}")
            for field, value in fields.items():
                setattr(member, field, value)
            archive.addfile(member, io.BytesIO(b"x" * member.size))

        add("", type=tarfile.DIRTYPE, uid=3_000_000, pax_headers={"SCHILY.xattr.user.top": "1"})
        add("rows", size=1025, pax_headers={"SCHILY.acl.access": "user:33:rw-"})
        add("hard", type=tarfile.LNKTYPE, linkname="./rows")
        add("env", type=tarfile.SYMTYPE, linkname="../../usr/bin/env")
        for name in NAMES:
            add(name, size=512)
    return data.getvalue()


@pytest.mark.parametrize("step", [7, 512, 1 << 20])
def test_members_move_into_the_folder_and_lost_acls_are_named(step):
    data, nested = packed(), NestedArchive("data")
    result = b"".join(nested.feed(data[start : start + step]) for start in range(0, len(data), step))
    with tarfile.open(fileobj=io.BytesIO(result)) as archive:
        top, rows, hard, link, *others = archive.getmembers()
    assert top.name == "data"
    assert top.uid == 3_000_000
    assert top.pax_headers["SCHILY.xattr.user.top"] == "1"
    assert result[rows.offset_data :][:1026] == b"x" * 1025 + b"\0"
    assert hard.linkname == "data/rows"
    assert link.linkname == "../../usr/bin/env"
    assert [member.name for member in others] == [f"data/{name}" for name in NAMES]
    (warning,) = nested.warnings()
    assert "ACLs of 1 file, such as ./rows" in warning


def test_a_damaged_archive_is_refused():
    with pytest.raises(OSError, match="damaged"):
        NestedArchive("data").feed(b"x" * 512)
