"""What `kybern volume import` takes."""

import tarfile

import pytest

from cli.data.volumes import archives
from kybern.errors import UserError


def read(path):
    return b"".join(archives.pieces(str(path), pytest.fail))


@pytest.mark.parametrize("compression", ["gz", "bz2", "xz"])
def test_a_compressed_archive_is_sent_plain_and_one_that_is_cut_off_is_refused(tmp_path, compression):
    for name, mode in (("plain", "w"), ("packed", f"w:{compression}")):
        with tarfile.open(tmp_path / name, mode) as tar:  # type: ignore[call-overload]
            tar.addfile(tarfile.TarInfo("BZh"))
    assert read(tmp_path / "packed") == read(tmp_path / "plain") == (tmp_path / "plain").read_bytes()
    (tmp_path / "packed").write_bytes((tmp_path / "packed").read_bytes()[:-6])
    with pytest.raises(UserError, match="cannot read"):
        read(tmp_path / "packed")


@pytest.mark.parametrize(("content", "words"), [(None, "No such file"), (b"", "not a tar"), (b"PK" * 999, "not a tar")])
def test_what_is_no_archive_is_refused(tmp_path, content, words):
    if content is not None:
        (tmp_path / "file").write_bytes(content)
    with pytest.raises(UserError, match=words):
        read(tmp_path / "file")
