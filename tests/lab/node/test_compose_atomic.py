"""With --atomic, a failed release goes back by itself exactly if it has left the files of its volume alone."""

from tests.lab.cluster.commands import shell

FILE = """
name: gallery
services:
  web:
    image: %s
    command: [sh, -c, "%s"]
    restart: always
    healthcheck: {test: [CMD, test, -e, /healthy], interval: 1s}
    volumes: ["uploads:/uploads"]
volumes: {uploads: }
"""
OLD, NEW = "kybern/busybox:1", "kybern/hello:1"
SERVES = "trap exit TERM; echo started >>/uploads/log; touch /healthy; sleep 3600 & wait"
WRITES_AS_IT_STOPS = "trap 'echo migrated >>/uploads/log; exit' TERM; sleep 3600 & wait"


def test_a_release_goes_back_unless_it_has_written_even_at_its_last_moment(node, tmp_path):
    def compose(line):
        done = shell(node, f"kybern compose -f {tmp_path} {line}", check=False)
        return " ".join((done.stdout + done.stderr).split())

    def up(image, script, options):
        (tmp_path / "compose.yaml").write_text(FILE % (image, script))
        return compose(f"up --no-data {options}")

    try:
        said = up(OLD, SERVES, "--wait")
        assert "gallery is up" in said, said
        said = up(NEW, "cat /uploads/log; exit 1", "--atomic --wait-timeout 30")
        assert "no file in uploads has changed" in said, said
        assert "the services are back at deploy 1" in said, said
        said = up(NEW, WRITES_AS_IT_STOPS, "--atomic --wait-timeout 30")
        assert "web stays stopped; a new image may have changed the data in uploads" in said, said
        compose("up --rollback --wait")
        assert compose("exec -T web cat /uploads/log") == "started started migrated started"
    finally:
        compose("down --volumes")
