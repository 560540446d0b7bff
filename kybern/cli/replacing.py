"""Legacy (0.6.0): its upgrade runs this module from the new version's wheel."""

import runpy

if __name__ == "__main__":
    runpy.run_module("cli.replacing", run_name="__main__")
