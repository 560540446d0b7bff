"""Field selectors on fields that exist only after a conversion webhook has converted an object.

The cache holds stored objects and cannot match these, so the objects that the labels select are converted and matched
here. A watch remembers which objects it has shown, to tell when one enters or leaves the selection.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from kybern.api import field_selectors, offload, selectors
from kybern.api.kind import Resource
from kybern.client.interface import EventType, WatchEvent
from master.apiserver.reads import Reader
from master.apiserver.registry import conversion
from master.interface import ListOptions
from master.storage.cache.selection import Selection

# An object's namespace and name.
Key = tuple[str, str]


def needed(resource: Resource, fields: str) -> bool:
    """Whether a valid field selector names a field that the storage version does not declare."""
    if not (fields and resource.defined_by and resource.conversion):
        return False
    paths = {requirement.key for requirement in selectors.parse_fields(fields).requirements}
    return not paths <= set(field_selectors.supported(resource.conversion.stored))


class ConvertedFields:
    """The field selector of one request."""

    def __init__(self, resource: Resource, fields: str) -> None:
        self._resource = resource
        self._selector = selectors.parse_fields(fields)
        self.selected: set[Key] = set()

    async def among(self, documents: Sequence[bytes]) -> list[bytes]:
        """Those of some converted documents that are selected."""
        verdicts = await self._match(documents)
        return [document for document, (_, matches) in zip(documents, verdicts, strict=True) if matches]

    async def read(self, reader: Reader, stored: Selection, revision: int) -> None:
        """Fill `selected` with the objects that are selected at a revision."""
        options = ListOptions(resource_version=str(revision), resource_version_match="Exact")
        while True:
            page = await reader.list(stored, options)
            verdicts = await self._match(await conversion.to_version(self._resource, page.items))
            self.selected.update(key for key, matches in verdicts if matches)
            if not page.continue_token:
                return
            options = ListOptions(continue_token=page.continue_token)

    async def follow(self, events: Sequence[WatchEvent]) -> list[WatchEvent]:
        """Converted events as the watch shows them, which keeps `selected` up to date."""
        verdicts = iter(await self._match([event.object for event in events if event.type is not EventType.BOOKMARK]))
        shown = []
        for event in events:
            if event.type is EventType.BOOKMARK:
                shown.append(event)
                continue
            key, matches = next(verdicts)
            known = key in self.selected
            if matches and event.type is not EventType.DELETED:
                self.selected.add(key)
                shown.append(WatchEvent(EventType.MODIFIED if known else EventType.ADDED, event.object, event.revision))
            elif known:
                self.selected.remove(key)
                shown.append(WatchEvent(EventType.DELETED, event.object, event.revision))
        return shown

    async def _match(self, documents: Sequence[bytes]) -> list[tuple[Key, bool]]:
        def match(raw: bytes) -> tuple[Key, bool]:
            values = field_selectors.selectable(self._resource, msgspec.json.decode(raw))
            return (values.get("metadata.namespace", ""), values["metadata.name"]), self._selector.matches(values)

        with offload.including(documents):
            return await offload.run(lambda: [match(raw) for raw in documents])
