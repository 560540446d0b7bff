"""The objects that hold read-only copies of configuration and code.

`binds.py` calls `mount` for each bind mount that becomes a copy. A small file or folder goes into a ConfigMap, or into
a Secret if it is private. A large one, or one with links or empty folders, goes into a claim that the deploy fills.

Each copy is named after its content and never changes, so an earlier revision of a workload still gets its own files.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import replace
from pathlib import PurePosixPath

from cli.compose import naming
from cli.compose.convert.service.config_objects import content_object
from cli.compose.convert.service.pod_builder import MAX_CONTENT_BYTES
from cli.compose.convert.storage import attributes, every_node
from cli.compose.convert.storage.local_files import MAX_TREE_BYTES, Tree, mode_of
from cli.compose.convert.storage.model import Bind, Storage
from cli.compose.load.fields import quantity
from cli.compose.mounted import COPY_PREFIX
from cli.compose.ownership import COPY, ROLE
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.document import Document

# The most files in a ConfigMap or Secret. Each pod's spec lists all of them, so a larger copy goes into a claim.
_MAX_FILES = 200
_MAX_KEY_LENGTH = 200
# A copied folder is placed in this subfolder of the volume. The top level of a ConfigMap's volume consists of symbolic
# links, whereas a subfolder has plain files, as the original does.
_FOLDER = "files"


def mount(bind: Bind, tree: Tree, storage: Storage) -> None:
    """Mount a copy from a ConfigMap, a Secret or a claim.

    Raises:
        OSError: when a file cannot be read.
    """
    # Name the copy after the mount's target, which is the same in every checkout. The source's name may not be.
    name = f"{COPY_PREFIX}{naming.label(PurePosixPath(bind.target).name, 30)}-{tree.digest}"
    # Add the project's name, because another project in the namespace may mount the same files.
    name = naming.label(f"{name}-{bind.pod.building.project.name}", 63)
    is_file = "." not in tree.entries
    tree = replace(tree, attributes=attributes.of_entries(bind.pod, bind.target, tree.entries))
    for_the_node = {}
    if _fits_an_object(tree):
        document, volume, sub_path = _in_object(name, tree, is_file=is_file)
        for path, each in tree.attributes.items():
            for_the_node[sub_path if is_file else str(PurePosixPath(sub_path, path))] = each
    else:
        claim = _claim_name(name, tree)
        document = new_claim(claim, quantity(2 * MAX_TREE_BYTES))
        volume = {"persistentVolumeClaim": {"claimName": claim, "readOnly": True}}
        sub_path = bind.source.name if is_file else ""
        storage.origins[claim] = tree
        every_node.on_one_node(bind.pod, bind.target, claim)
        bind.pod.remark("volumes", f"{bind.target} is copied into a volume, so all replicas run on that volume's node")
    document["metadata"]["labels"] = {ROLE: COPY}
    bind.pod.building.add_object(document)
    bind.pod.mount_copy(name, volume, bind.target, sub_path, for_the_node)


def _claim_name(name: str, tree: Tree) -> str:
    """Return the name of a copy's claim. It includes a hash of the modes and owners, which are stored in the claim."""
    listed = [(path, each.mode, each.owner.uid, each.owner.gid) for path, each in tree.attributes.items()]
    return f"{name}.{hashlib.sha256(ascii(listed).encode()).hexdigest()[:8]}" if listed else name


def without_attributes(name: str) -> str:
    """Return a copy's name without the hash of modes and owners, so it depends only on file names and contents."""
    return name.partition(".")[0]


def key_of(name: str) -> str:
    """Return a file's name as a valid key of a ConfigMap or Secret."""
    return re.sub(r"[^-._a-zA-Z0-9]", "_", name).lstrip(".") or "file"


def _fits_an_object(tree: Tree) -> bool:
    """Return whether a ConfigMap or Secret can hold the tree: it is small, and has no links or empty folders."""
    files = tree.files
    if len(files) > _MAX_FILES or tree.size > MAX_CONTENT_BYTES or not all(map(str.isprintable, files)):
        return False
    folders = {str(parent) for name in (*files, *tree.mount_points) for parent in PurePosixPath(name).parents}
    return tree.entries.keys() <= {".", *files, *folders}


def _in_object(name: str, tree: Tree, *, is_file: bool) -> tuple[Document, Document, str]:
    """Return the ConfigMap or Secret with a tree's files, the pod's volume for it, and the mount's subPath."""
    files = {path: ((tree.root / path).read_bytes(), mode_of(status)) for path, status in tree.files.items()}
    # Add the mount points, which a runtime cannot create in a read-only mount. A ConfigMap has no empty folders, so a
    # folder gets a `.keep` file, which the mount on it hides.
    files |= {path if file else f"{path}/.keep": (b"", 0o644) for path, file in tree.mount_points.items()}
    contents: dict[str, bytes] = {}
    items: list[Document] = []
    for path, (content, mode) in files.items():
        if (key := key_of(path)[:_MAX_KEY_LENGTH]) != path:
            key += f"-{hashlib.sha256(path.encode()).hexdigest()[:8]}"
        contents[key] = content
        items.append({"key": key, "path": key if is_file else f"{_FOLDER}/{path}", "mode": mode})
    listed = {"items": items} if items else {}
    sub_path = items[0]["path"].partition("/")[0] if items else ""
    # Private files go into a Secret, because whoever may view the namespace can read its ConfigMaps.
    if tree.is_private:
        return content_object("Secret", name, contents), {"secret": {"secretName": name, **listed}}, sub_path
    return content_object("ConfigMap", name, contents), {"configMap": {"name": name, **listed}}, sub_path
