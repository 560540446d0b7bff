"""The oldest libraries that pyproject.toml allows can load the generated code."""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version

from kybern.pb.v1 import joining_pb2, joining_pb2_grpc

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
RANGES = {(requirement := Requirement(line)).name: requirement.specifier for line in PROJECT["dependencies"]}


def oldest(name):
    return next(Version(bound.version) for bound in RANGES[name] if bound.operator == ">=")


def test_the_lower_bounds_fit_the_generated_code():
    assert oldest("grpcio") >= Version(vars(joining_pb2_grpc)["GRPC_GENERATED_VERSION"])
    (generator,) = re.findall(r"Protobuf Python Version: (\S+)", Path(joining_pb2.__file__).read_text())
    assert oldest("protobuf") >= Version(generator)


def test_libraries_whose_private_names_we_use_are_held_to_one_minor_version():
    for name in ("grpcio", "aiohttp"):
        assert f"{oldest(name).major}.{oldest(name).minor + 1}" not in RANGES[name]
