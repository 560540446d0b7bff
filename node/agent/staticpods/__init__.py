"""Static pods and their mirror pods: the kubelet's file source (`pkg/kubelet/config`) and mirror client."""
