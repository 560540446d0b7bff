"""Compressed entries, for what is numerous, much alike and seldom read: Events, and replaced versions of objects."""

from __future__ import annotations

import zlib
from collections.abc import Mapping

import msgspec

from kybern.api.field_selectors import selectable, supported
from kybern.api.resources import Resource
from master.storage.entry import Entry

# What most events contain. It affects only how small they get, and nothing compressed with it is ever stored.
_DICTIONARY = (
    b'{"apiVersion":"v1","kind":"Event","metadata":{"resourceVersion":"","creationTimestamp":"","managedFields":[{'
    b'"apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:count":{},"f:firstTimestamp":{},"f:involvedObject":{},'
    b'"f:lastTimestamp":{},"f:message":{},"f:reason":{},"f:reportingComponent":{},"f:reportingInstance":{},'
    b'"f:source":{"f:component":{},"f:host":{}},"f:type":{}},"manager":"kubelet","operation":"Update","time":""}],'
    b'"name":"","namespace":"default","uid":""},"count":1,"firstTimestamp":"","involvedObject":{"apiVersion":"v1",'
    b'"fieldPath":"spec.containers{}","kind":"Pod","name":"","resourceVersion":""},"lastTimestamp":"","message":"",'
    b'"reason":"","reportingComponent":"","reportingInstance":"","source":{"component":"","host":""},"type":"Normal"}'
)
# zlib's largest window holds a dictionary of this size and as much of a document.
MAX_DICTIONARY_BYTES = 16 << 10


def _window(dictionary: bytes) -> int:
    """No header, and no larger a window than needed: setting up the default one takes longer than compressing."""
    return -min(max(len(dictionary).bit_length() + 1, 11), zlib.MAX_WBITS)


class PackedEntry(Entry):
    """An entry that unpacks its document each time it is read. `dictionary` is a text that resembles the document."""

    __slots__ = ("_dictionary", "_packed")

    def __init__(self, entry: Entry, dictionary: bytes) -> None:
        self._dictionary = dictionary
        super().__init__(entry.key, entry.namespace, entry.name, entry.raw, entry.revision)

    @property
    def raw(self) -> bytes:
        """The document."""
        return zlib.decompressobj(_window(self._dictionary), self._dictionary).decompress(self._packed)

    @raw.setter
    def raw(self, document: bytes) -> None:
        compressor = zlib.compressobj(wbits=_window(self._dictionary), memLevel=4, zdict=self._dictionary)
        self._packed = compressor.compress(document) + compressor.flush()


class PackedEvent(PackedEntry):
    """An Event, whose field values are packed too."""

    __slots__ = ("_values",)

    def __init__(self, entry: Entry) -> None:
        super().__init__(entry, _DICTIONARY)
        self._values = ""

    def fields(self, resource: Resource) -> Mapping[str, str]:
        """The values for field selectors. One `kubectl describe` asks every event, so no dictionary is kept."""
        if not self._values:
            self._values = msgspec.json.encode(list(selectable(resource, self.document()).values())).decode()
        return dict(zip(supported(resource), msgspec.json.decode(self._values), strict=True))
