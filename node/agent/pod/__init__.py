"""Syncs pods, one worker each: the kubelet's pod workers, `computePodActions` and `SyncPod`."""
