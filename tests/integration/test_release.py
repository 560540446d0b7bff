"""`make release` gives the same files for the same commit, wherever and whenever it runs."""

import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def release(checkout, folder, umask, **environment):
    command = [checkout / "deploy/release.sh", folder]
    subprocess.run(command, check=True, umask=umask, env=os.environ | environment)
    subprocess.run(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=folder, check=True)
    return (folder / "SHA256SUMS").read_text()


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_commit_has_one_release_and_its_source_archive_builds_its_wheel(tmp_path):
    first, clone = tmp_path / "first", tmp_path / "a clone"
    sums = release(ROOT, first, 0o022)
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True, umask=0o077)
    (clone / "kybern/forgotten.py").write_text("password = 1")
    (clone / "README.md").write_text("edited")
    assert release(clone, tmp_path / "second", 0o077, TZ="Asia/Tokyo", LC_ALL="C.UTF-8") == sums

    (wheel,), (archive,) = first.glob("*.whl"), first.glob("*.tar.gz")
    subprocess.run(["tar", "--extract", "--file", archive], cwd=tmp_path, check=True)
    source = tmp_path / archive.name.removesuffix(".tar.gz")
    build = [
        sys.executable,
        "-m",
        "pip",
        "--quiet",
        "wheel",
        "--no-deps",
        "--no-build-isolation",
        "--wheel-dir",
        tmp_path,
    ]
    subprocess.run([*build, source], check=True)
    assert digests(tmp_path / wheel.name) == digests(wheel)
    for bundle in first.glob("*.tar"):
        with tarfile.open(bundle) as files:
            packed = files.extractfile(f"{bundle.stem}/wheels/{wheel.name}")
            assert packed is not None
            assert packed.read() == wheel.read_bytes()


def digests(wheel):
    with zipfile.ZipFile(wheel) as archive:
        return {entry.filename: entry.CRC for entry in archive.infolist()}
