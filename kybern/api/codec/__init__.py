"""Brings decoded documents into the form of their schema: pruning, type checks and canonical scalars.

The counterpart is the decoding into Go types in apimachinery's pkg/runtime/serializer.
"""
