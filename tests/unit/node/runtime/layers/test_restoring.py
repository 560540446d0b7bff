"""Restoring a layer's folder from its archive."""

import gzip
import io
import os
from contextlib import suppress

import pytest
import zstandard

from kybern.images.manifests import digest_of
from node.runtime.layers.restoring import restore
from tests.image_archives import tar


@pytest.fixture(autouse=True)
def without_root(monkeypatch):
    monkeypatch.setattr(os, "chown", lambda *_, **__: None)


@pytest.mark.parametrize("pack", [bytes, gzip.compress, zstandard.compress])
def test_only_what_differs_is_written_and_the_last_entry_of_a_name_counts(tmp_path, pack):
    layer = tar({"a": b"first", "./a": b"last", "b/c": b"c" * 700_000, "d": b"right", "e": b""})
    (tmp_path / "a").touch()
    (tmp_path / "d").write_text("right")
    assert [restore(tmp_path, io.BytesIO(pack(layer)), digest_of(layer)) for _ in range(2)] == [3, 0]
    assert (tmp_path / "a").read_text() == "last"


@pytest.mark.parametrize("archive", [tar({"a": b"other"}), b"", b"\x1f\x8b\x08"], ids=["other", "empty", "cut"])
def test_an_archive_that_is_not_the_layers_changes_nothing(tmp_path, archive):
    with pytest.raises(OSError, match="archive"):
        restore(tmp_path, io.BytesIO(archive), digest_of(tar({"a": b"own"})))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "files", [{"../out": b"x"}, {"link": "..", "link/out": b"x"}, {"link": "..", "link/in/out": b"x"}]
)
def test_nothing_is_written_outside_of_the_folder(tmp_path, files):
    for _ in range(2):
        with suppress(OSError):
            restore(tmp_path / "layer", io.BytesIO(tar(files)), digest_of(tar(files)))
    assert [path.name for path in tmp_path.iterdir()] == ["layer"]
