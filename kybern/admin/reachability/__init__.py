"""Says who can reach which workload of a namespace, and who would gain access through a change of its objects. Pure.

Nobody may gain access to a service as a side effect of a command. Each command that changes objects therefore compares
the objects from before and after it. An apply prints what the user's file opens. A rollback, a restore and an import
have no such file, so they keep closed what would open.

`guards.py` says whom a restriction admits, `ways.py` finds the ways in, and `gains.py` compares two sets of them.
"""
