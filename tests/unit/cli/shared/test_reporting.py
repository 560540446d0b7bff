"""The types of reported lines."""

from cli.shared.reporting import Detail, Notice, Unchanged, only_notices, warning


def test_a_line_is_passed_on_for_its_type_and_not_for_its_text():
    lines: list[str] = []
    report = only_notices(lines.append)
    for line in ("warning: a step", Detail("a"), Unchanged("b"), Notice("c"), warning("full"), warning("full", "db")):
        report(line)
    assert lines == ["c", "warning: full", "db: warning: full"]
