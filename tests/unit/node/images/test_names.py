"""The runtime's names for pushed images, and the choice of a platform."""

import pytest

from kybern.images.manifests import Variant
from kybern.images.references import parse
from node.images.names import pushed_name
from node.images.pushed import variant_for
from node.runtime.interface import ContainerRuntimeError

HEX = "0" * 64


def test_different_images_get_different_valid_names():
    names = ["app", "app:1", "r:5000/app", "r:5001/app", "r.io/5000/app", "[::1]:80/app", f"r.io/{'a' * 250}"]
    names += [f"app@sha256:{HEX}", f"app:sha256-{HEX}"]
    kept = {pushed_name(parse(name)) for name in names}
    assert len(kept) == len(names)
    assert all(parse(name).internal for name in kept)


def test_a_node_takes_the_baseline_of_its_platform():
    variants = [Variant(platform, "") for platform in ("linux/arm64/v8", "linux/amd64/v3", "linux/amd64")]
    assert variant_for(variants, "x86_64").platform == "linux/amd64"
    assert variant_for(variants, "aarch64").platform == "linux/arm64/v8"
    assert variant_for(variants[:1], "x86_64") == variants[0]
    with pytest.raises(ContainerRuntimeError, match="this node is linux/riscv64"):
        variant_for(variants, "riscv64")
