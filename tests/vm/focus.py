"""Prints Ginkgo's pattern for the tests that match and are not excluded: `focus BUILD_FOLDER RUNTIME REGEX`."""

import sys
from pathlib import Path
from xml.etree import ElementTree

from tests.e2e import selection

if __name__ == "__main__":
    home, runtime, focus = sys.argv[1:]
    names = [case.get("name", "") for case in ElementTree.parse(Path(home, "names/junit_01.xml")).iter("testcase")]
    selected = selection.select(names, focus, "", selection.exclusions(runtime))
    print(selection.focus_on(name for name, exclusion in selected.items() if exclusion is None))
