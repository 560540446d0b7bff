"""The subset of SPDY/3.1 needed for kubectl's port-forward and legacy exec, and for CRI streams.

The counterpart of apimachinery's `httpstream/spdy`.
"""
