"""Says where a claim's newest data is, and who uses it. Whatever creates, fills, replaces or deletes a claim asks here.

| module | what |
|---|---|
| `users.py` | the containers that mount a claim |
| `whereabouts.py` | the answer for one claim, as a pure function of the facts |
| `gathering.py` | reading those facts with the user's rights |
"""
