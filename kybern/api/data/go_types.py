"""Reads the struct types of a Go program from the type information that its runtime uses for reflection.

The layout is that of Go's `internal/abi/type.go`, in a 64-bit little-endian ELF file.
Stripping a program does not remove this information.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass

# reflect.Kind
BOOL = 1
INT = 2
INT32 = 5
INT64 = 6
UINT8 = 8
FLOAT64 = 14
MAP = 21
POINTER = 22
SLICE = 23
STRING = 24
STRUCT = 25

_TYPE_SIZE = 48
# What follows the common part of a type, and precedes its package and methods.
_EXTRA_SIZE = {POINTER: 8, SLICE: 8, STRUCT: 32}
_FLAG_UNCOMMON = 1
_FLAG_EXTRA_STAR = 2
_FLAG_NAMED = 4
_NAME_HAS_TAG = 2
_NAME_EMBEDDED = 8


class FormatError(Exception):
    """The file is not a Go program of the supported kind."""


@dataclass(frozen=True, slots=True)
class StructField:
    """A field of a struct."""

    name: str
    type: GoType
    tags: dict[str, str]
    embedded: bool


class Program:
    """A Go executable."""

    def __init__(self, data: bytes) -> None:
        if data[:6] != b"\x7fELF\x02\x01":
            raise FormatError("not a 64-bit little-endian ELF file")
        self._data = data
        (table,) = struct.unpack_from("<Q", data, 40)
        size, count, names_index = struct.unpack_from("<HHH", data, 58)
        headers = [struct.unpack_from("<I12xQQQ", data, table + index * size) for index in range(count)]
        names = headers[names_index][2]
        sections = {data[names + name : data.index(0, names + name)]: rest for name, *rest in headers}
        section = sections.get(b".data.rel.ro") or sections.get(b".rodata")
        if section is None or b".go.buildinfo" not in sections:
            raise FormatError("not a Go program")
        # Names are given as offsets from the start of the section that holds the types.
        self._base, self._offset, self._size = section

    def unpack(self, layout: str, address: int) -> tuple[int, ...]:
        """The integers at an address."""
        return struct.unpack_from(layout, self._data, address - self._base + self._offset)

    def name(self, offset: int) -> tuple[str, str, int]:
        """The text, tag and flags of the name at an offset."""
        flags = self._data[self._offset + offset]
        text, end = self._string(self._offset + offset + 1)
        return text, self._string(end)[0] if flags & _NAME_HAS_TAG else "", flags

    def name_at(self, address: int) -> tuple[str, str, int]:
        """Likewise, by address."""
        return self.name(address - self._base)

    def _string(self, position: int) -> tuple[str, int]:
        length = shift = 0
        while True:
            byte = self._data[position]
            position += 1
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return self._data[position : position + length].decode(), position + length

    def named_structs(self) -> Iterator[GoType]:
        """Every named struct type. Nothing lists them, so they are recognized by their header."""
        section = self._data[self._offset : self._offset + self._size]
        # Alignment, field alignment and kind, at byte 21.
        for match in re.finditer(rb"(?:\x01\x01|\x04\x04|\x08\x08)[\x19\x39]", section):
            start = match.start() - 21
            if start % 8 or start < 0 or start + 96 > self._size or not section[start + 20] & _FLAG_NAMED:
                continue
            address = self._base + start
            fields, length, capacity = self.unpack("<QQQ", address + _TYPE_SIZE + 8)
            # The fields follow the type and its 16 bytes on package and methods.
            if length == capacity and fields == address + 96:
                yield GoType(self, address)


@dataclass(frozen=True, slots=True)
class GoType:
    """A type in a program."""

    program: Program
    address: int

    @property
    def kind(self) -> int:
        """One of the kinds above."""
        return self.program.unpack("<B", self.address + 23)[0] & 0x1F

    @property
    def _flags(self) -> int:
        return self.program.unpack("<B", self.address + 20)[0]

    @property
    def name(self) -> str:
        """The name without its package; empty for a type literal."""
        if not self._flags & _FLAG_NAMED:
            return ""
        text = self.program.name(self.program.unpack("<i", self.address + 40)[0])[0]
        return (text[1:] if self._flags & _FLAG_EXTRA_STAR else text).partition(".")[2] or text

    @property
    def package(self) -> str:
        """The import path of a named struct or slice."""
        if not self._flags & _FLAG_UNCOMMON:
            return ""
        (offset,) = self.program.unpack("<i", self.address + _TYPE_SIZE + _EXTRA_SIZE[self.kind])
        return self.program.name(offset)[0] if offset else ""

    @property
    def element(self) -> GoType:
        """What a pointer points to, or the type of the values in a slice or map."""
        (address,) = self.program.unpack("<Q", self.address + _TYPE_SIZE + (8 if self.kind == MAP else 0))
        return GoType(self.program, address)

    def fields(self) -> Iterator[StructField]:
        """The fields of a struct."""
        start, count = self.program.unpack("<QQ", self.address + _TYPE_SIZE + 8)
        for index in range(count):
            name_address, type_address = self.program.unpack("<QQ", start + 24 * index)
            name, tag, flags = self.program.name_at(name_address)
            tags = dict(re.findall(r'(\w+):"([^"]*)"', tag))
            yield StructField(name, GoType(self.program, type_address), tags, bool(flags & _NAME_EMBEDDED))
