"""Events in the cache, compressed: they outnumber all other objects, are much alike, and are seldom read."""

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
# No header, and a small window: setting up the default one takes longer than compressing an event.
_WINDOW = -11


class PackedEntry(Entry):
    """An entry that unpacks its document and field values each time they are read."""

    __slots__ = ("_packed", "_values")

    def __init__(self, entry: Entry) -> None:
        super().__init__(entry.key, entry.namespace, entry.name, entry.raw, entry.revision)
        self._values = ""

    @property
    def raw(self) -> bytes:
        """The document."""
        return zlib.decompressobj(_WINDOW, _DICTIONARY).decompress(self._packed)

    @raw.setter
    def raw(self, document: bytes) -> None:
        compressor = zlib.compressobj(wbits=_WINDOW, memLevel=4, zdict=_DICTIONARY)
        self._packed = compressor.compress(document) + compressor.flush()

    def fields(self, resource: Resource) -> Mapping[str, str]:
        """The values for field selectors. One `kubectl describe` asks every event, so no dictionary is kept."""
        if not self._values:
            self._values = msgspec.json.encode(list(selectable(resource, self.document()).values())).decode()
        return dict(zip(supported(resource), msgspec.json.decode(self._values), strict=True))
