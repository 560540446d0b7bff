"""Sums up a run of many histories."""

from collections import Counter, defaultdict

_SHOWN_SEEDS = 8


class Tally:
    def __init__(self):
        self.played = 0
        self._done = Counter[str]()
        self._seeds_by_violation = defaultdict[str, list[int]](list)

    def add(self, seed, done, violations):
        self.played += 1
        self._done.update(done)
        for violation in dict.fromkeys(violations):
            self._seeds_by_violation[violation].append(seed)

    @property
    def failed(self):
        return sorted({seed for seeds in self._seeds_by_violation.values() for seed in seeds})

    def print(self):
        print("succeeded:", ", ".join(f"{operation} {count}" for operation, count in sorted(self._done.items())))
        for violation, seeds in sorted(self._seeds_by_violation.items()):
            print(f"{len(seeds):5} {violation}; seeds", *seeds[:_SHOWN_SEEDS])
