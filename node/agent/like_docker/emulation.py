"""Reads which other processors' programs this node's kernel hands to an emulator, such as QEMU."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

HANDLERS = Path("/proc/sys/fs/binfmt_misc")
_ELF = "7f454c46"
# By the bytes 18 and 19 of an ELF file, in hexadecimal.
_MACHINES = {"3e00": "amd64", "b700": "arm64", "2800": "arm", "0300": "386", "f300": "riscv64", "1500": "ppc64le",
             "0016": "s390x"}  # fmt: skip


def architectures() -> list[str]:
    """The architectures that an enabled handler of binfmt_misc recognises. Blocks."""
    emulated = set()
    for handler in HANDLERS.glob("*"):
        # The folder also has `register`, which nobody may read.
        with suppress(OSError):
            state, *lines = handler.read_text(errors="replace").split("\n")
            magic = next((line.removeprefix("magic ") for line in lines if line.startswith("magic ")), "")
            if state == "enabled" and magic.startswith(_ELF) and magic[36:40] in _MACHINES:
                emulated.add(_MACHINES[magic[36:40]])
    return sorted(emulated)
