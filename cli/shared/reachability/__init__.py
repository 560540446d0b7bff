"""Works out who can reach each workload of a namespace, and who would gain access if its objects changed. Pure.

Nobody may gain access to a service as a side effect of a command. Each command that changes objects therefore compares
the objects before and after the change. `kybern compose up` only prints what opens, because the user's file asks for
it. A rollback, a restore and an import have no such file, so they refuse or withhold what would open.

`guards.py` says which clients a restriction admits, `ways.py` finds the ways in (sites, published ports and the pod
network), and `gains.py` compares two sets of ways.
"""
