"""The script that runs other scripts on a machine."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests.manual import ROOT


def test_its_folder_is_removed_when_nobody_reads_any_more(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    folder.mkdir()
    shutil.copy(ROOT / "cli/cluster/fleet/connection/run.sh", folder)
    (folder / "options").write_text("MARK=mark MODE=ask PATIENCE=0")
    (folder / "script.sh").write_text("trap '' PIPE; while echo begun; do :; done")
    with subprocess.Popen(["bash", folder / "run.sh"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        assert process.stdout is not None
        assert b"begun\n" in process.stdout
    assert not folder.exists()
