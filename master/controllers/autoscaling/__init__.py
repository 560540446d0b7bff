"""The HorizontalPodAutoscaler controller. The counterpart is `pkg/controller/podautoscaler`."""
