"""Layers that a power cut has damaged are repaired in place, on a real runtime."""

import gzip
import os
import shutil
import tarfile
from functools import partial

import msgspec
import pytest

from kybern.images.manifests import OCI_CONFIG, OCI_LAYER, OCI_MANIFEST, digest_of
from node.images import relay
from node.runtime.layers import contents
from node.runtime.layers.keeper import MARK, LayerKeeper, Outcome
from node.runtime.pause import PAUSE_IMAGE
from tests.image_archives import config, tar
from tests.lab.engine import busybox_files, layer_of

pytestmark = pytest.mark.parametrize("backend", ["docker", "containerd"], indirect=True)

NAME = "docker.io/library/layered:1"
# CAP_NET_RAW, permitted and effective.
CAPABILITY = "\x01\0\0\x02\0\x20" + "\0" * 14


def entry(name, data=b"", **fields):
    made = tarfile.TarInfo(name)
    for key, value in {"size": len(data), **fields}.items():
        setattr(made, key, value)
    return made, data


class Layered:
    """A source of an image with every kind of entry, whose layers no other test has."""

    def __init__(self, salt, more=()):
        top = [
            entry("app", type=tarfile.DIRTYPE, mode=0o750, uid=7),
            entry("app/ping", b"pong", mode=0o4755, uid=7),
            entry("app/hard", type=tarfile.LNKTYPE, linkname="app/ping", mode=0o4755, uid=7),
            entry("app/able", b"x", pax_headers={"SCHILY.xattr.security.capability": CAPABILITY}),
            entry("app/soft", type=tarfile.SYMTYPE, linkname="/app/ping"),
            entry("app/pipe", type=tarfile.FIFOTYPE),
            entry(".wh.salt"),
            entry("old", type=tarfile.DIRTYPE, mode=0o755),
            entry("old/.wh..wh..opq"),
        ]
        lowest = tar({"salt": salt, "old/file": b"old", "below": "old"})
        self.layers = [lowest, layer_of(more or busybox_files()), layer_of(top)]
        self.blobs = {}
        self.document = {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": self._add(OCI_CONFIG, config(self.layers, Env=["PATH=/bin"])),
            "layers": [self._add(f"{OCI_LAYER}+gzip", gzip.compress(layer, 1)) for layer in self.layers],
        }

    def _add(self, kind, data):
        self.blobs[digest_of(data)] = data
        return {"mediaType": kind, "digest": digest_of(data), "size": len(data)}

    async def manifest(self, digest):
        return OCI_MANIFEST, msgspec.json.encode(self.document)

    async def blob(self, digest):
        yield self.blobs[digest]

    async def origins(self, diff_id):
        if self.blobs:
            yield partial(contents.layer, self, diff_id)


@pytest.fixture
def source(tmp_path):
    return Layered(bytes(tmp_path))


def described(layers):
    """All that a container can tell about the layers' entries, except for times."""
    found = {}
    for path in (path for layer in layers for path in layer.folder.rglob("*")):
        status = path.lstat()
        data = path.readlink() if path.is_symlink() else path.is_file() and digest_of(path.read_bytes())
        attributes = {
            key for key in os.listxattr(path, follow_symlinks=False) if key.endswith(("opaque", "capability"))
        }
        found[path] = (status.st_mode, status.st_uid, status.st_nlink, data, attributes)
    return found


def damage(layers, how):
    for layer in layers:
        layer.folder.with_name(MARK).unlink()
        # Docker has the last two.
        for path in (*layer.folder.rglob("*"), layer.folder.with_name("link"), layer.folder.with_name("lower")):
            if not path.is_symlink() and path.is_file():
                path.write_bytes(bytes(path.stat().st_size if how == "zeros" else 0))
        if how == "lost":
            # Docker's records force a layer's entry onto the disk, but containerd's do not.
            shutil.rmtree(layer.folder.parent if layer.archive else layer.folder)


@pytest.mark.parametrize("how", ["empty", "zeros", "lost"])
async def test_damaged_layers_become_what_the_runtime_had_unpacked(pods, runtime, source, how):
    image = await LayerKeeper(runtime).pulling(partial(relay.pull, runtime, source, NAME))
    layers = await runtime.image_layers(image.id)
    before = described(layers)
    damage(layers, how)
    await runtime.prepare()
    assert (await LayerKeeper(runtime).settle(image.id, source.origins)).restored
    assert described(layers) == before
    assert await pods.says("cat /app/soft /salt /old/file 2>/dev/null; echo", image=NAME) == "pong\n"


async def test_without_an_origin_an_image_is_repaired_from_the_node_or_kept(runtime, source):
    image = await relay.pull(runtime, source, NAME)
    source.blobs.clear()
    assert await LayerKeeper(runtime).settle(image.id, source.origins) == Outcome()
    layers = await runtime.image_layers(image.id)
    damage(layers, "empty")
    await runtime.prepare()
    outcome = await LayerKeeper(runtime).settle(image.id, source.origins)
    assert outcome.restored if layers[0].archive else outcome.is_damaged
    assert await runtime.image(NAME) is not None


async def test_a_pull_does_not_vouch_for_the_layers_that_it_finds(runtime, source):
    pull = partial(relay.pull, runtime, source, NAME)
    image = await LayerKeeper(runtime).pulling(pull)
    damage(await runtime.image_layers(image.id), "empty")
    await runtime.prepare()
    keeper = LayerKeeper(runtime)
    await keeper.pulling(pull)
    assert (await keeper.settle(image.id, source.origins)).restored


async def test_the_sandboxes_image_is_repaired(pods, runtime):
    await pods.sandbox()
    await pods.close()
    damage(await runtime.image_layers((await runtime.image(PAUSE_IMAGE)).id), "empty")
    await runtime.prepare()
    assert await pods.says("echo runs") == "runs\n"


LINKED = [entry("real", type=tarfile.DIRTYPE), entry("link", type=tarfile.SYMTYPE, linkname="real")]
UNUSUAL = {
    "through-link": [*LINKED, entry("link/file", b"new")],
    "replaced-through-link": [*LINKED, entry("real/file", b"old"), entry("link/file", b"newer")],
    "through-lower-link": [entry("below/file", b"new")],
    "twice": [entry("file", b"old"), entry("/file", b"newer")],
    "whiteout-with-data": [entry(".wh.salt", b"x")],
    "whiteout-and-folder": [entry(".wh.old"), entry("old", type=tarfile.DIRTYPE), entry("old/new", b"x")],
    "opaque-root": [entry(".wh..wh..opq")],
    "aufs": [entry(".wh..wh.plnk", type=tarfile.DIRTYPE), entry(".wh..wh.aufs")],
    "global-header": [entry("pax_global_header", b"13 comment=x\n", type=tarfile.XGLTYPE), entry("file", b"x")],
    "odd-names": [entry("caf\udce9", b"x"), entry("a\\b" * 60, b"x"), entry("null", type=tarfile.CHRTYPE, devmajor=1)],
}


@pytest.mark.parametrize("kind", UNUSUAL)
async def test_an_unusual_but_healthy_layer_is_left_alone(runtime, tmp_path, kind):
    source = Layered(bytes(tmp_path), UNUSUAL[kind])
    image = await relay.pull(runtime, source, NAME)
    source.blobs.clear()
    layers = await runtime.image_layers(image.id)
    before = described(layers)
    assert await LayerKeeper(runtime).settle(image.id, source.origins) == Outcome()
    assert described(layers) == before
    assert layers[-1].folder.with_name(MARK).exists()
