"""Controllers that create and delete pods, and that of disruption budgets.

The counterparts are `pkg/controller/{replicaset,statefulset,daemon,cronjob,disruption,podgc}`.
"""
