"""Reading the archives of `docker save` and of the OCI."""

import gzip
import io
import json

import pytest

from kybern.errors import UserError
from kybern.images.archive import Archive
from kybern.images.manifests import blobs_of, check_variants, digest_of
from tests.image_archives import oci_files, saved, saved_files, tar


def read(data):
    archive = Archive(io.BytesIO(data), "a.tar")
    return archive, archive.images()


def test_a_layer_that_occurs_twice_is_a_link_and_one_blob():
    archive, (image,) = read(tar(saved_files(["app:1"], [b"one", b"one"]) | {"1/layer.tar": "../0/layer.tar"}))
    check_variants(image.variants)
    assert [layer.digest for layer in image.variants[0].parsed().layers] == [digest_of(b"one")] * 2
    assert len(blobs_of(image.variants)) == 2
    assert archive.open_blob(digest_of(b"one")).read() == b"one"


def test_a_compressed_layer_in_a_docker_archive_gets_its_media_type():
    _, (image,) = read(tar(saved_files([], [b"one"]) | {"0/layer.tar": gzip.compress(b"one")}))
    assert image.variants[0].parsed().layers[0].media_type.endswith("tar+gzip")


def test_an_oci_index_gives_its_saved_platforms_without_attestations():
    files = oci_files(
        "app:1", {"linux/amd64": [b"a"], "linux/arm64": [b"b"], "linux/s390x": [b"c"], "unknown/unknown": [b"d"]}
    )
    del files["blobs/" + digest_of(gzip.compress(b"c", mtime=0)).replace(":", "/")]
    # Docker writes manifest.json too, with one platform.
    _, (image,) = read(tar(files | saved_files(["app:1"], [b"a"])))
    check_variants(image.variants)
    assert (image.names, [v.platform for v in image.variants]) == (["app:1"], ["linux/amd64", "linux/arm64"])


@pytest.mark.parametrize("name", ["app:1", "latest"])
def test_entries_of_one_name_are_the_platforms_of_one_image(name):
    amd, arm = oci_files(name, {"linux/amd64": [b"a"]}), oci_files(name, {"linux/arm64": [b"b"]})
    entries = [json.loads(files["index.json"])["manifests"][0] for files in (amd, arm)]
    _, (image,) = read(tar(amd | arm | {"index.json": json.dumps({"manifests": entries}).encode()}))
    assert [variant.platform for variant in image.variants] == ["linux/amd64", "linux/arm64"]


def test_a_bare_tag_is_no_name():
    assert read(tar(oci_files("latest", {"linux/amd64": [b"a"]})))[1][0].names == []


_OCI = oci_files("app:1", {"linux/amd64": [b"a"]})


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"", "not a whole tar"),
        (b"text" * 500, "not a whole tar"),
        (saved("app:1", b"x" * 50_000)[:30_000], "not a whole tar"),
        (tar({"bin/sh": b""}), "holds no complete image"),
        (tar({"manifest.json": b"{"}), "manifest.json"),
        (tar(saved_files([], [b"one"]) | {"0/layer.tar": b"two"}), "has the digest"),
        (tar(saved_files([], [b"one"]) | {"0/layer.tar": "/etc/passwd"}), "lacks the file"),
        (tar(saved_files([], [b"one"]) | {"0/layer.tar": "layer.tar"}), "lacks the file"),
        (tar(_OCI | {next(iter(_OCI)): b"other"}), "does not match its digest"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_damaged_archives_are_refused(data, problem):
    with pytest.raises(UserError, match=problem):
        read(data)
