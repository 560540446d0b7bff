"""Makes unpacked image layers survive a power cut, and repairs those that have not. The kubelet does neither."""
