"""The page about alerts, on a running cluster. tests/fault/alerts has the catalogue of faults."""

import pytest

from tests.fault.alerts.site import Inbox, Site, deployment, shell
from tests.manual import session

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

SUBJECT = "Crashes deployment/web in shop"


@pytest.mark.failover
def test_one_alert_and_its_end_across_a_change_of_sender(cluster, tmp_path):
    create, switch_on, test = session("docs/alerts.md", "Switch them on")
    silence, silences, unsilence = session("docs/alerts.md", "Silence an alert")
    (add_heartbeat,) = session("docs/alerts.md", "When everything is dead")
    (listing,) = session("docs/alerts.md", "What you get")
    crashing = deployment(shell("echo private$((6 * 7)); exit 3"), 2) | {"metadata": {"name": "web"}}
    with Inbox(cluster.lab) as inbox:
        site = Site(cluster, inbox, tmp_path)

        def messages():
            return [message for message in inbox.messages() if message.subject == SUBJECT]

        try:
            site.apply("shop", crashing)
            name = site.sh(silence).split()[1]
            assert "deployment/web" in site.sh(silences)
            site.sh(create.replace("URL", inbox.url))
            site.sh(add_heartbeat.replace("URL", inbox.heartbeat_url))
            site.sh(f"{switch_on} alerts.delay=4")
            assert "phone: sent by m" in site.sh(test)
            cluster.until(lambda: "Silenced" in site.sh(f"{listing} | grep Crashes"), "the finding is silenced")
            assert messages() == []
            for request in ("get --raw /kybern/v1/alerts", "create --raw /kybern/v1/alerts/test -f /dev/null"):
                assert "Forbidden" in site.attempt(f"kubectl --as=stranger {request}").stderr

            site.sh(unsilence.replace("ID", name))
            cluster.until(messages, "the alert arrives")
            assert "exit code 3" in messages()[0].body
            assert "private42" not in messages()[0].body
            cluster.until(lambda: len(inbox.heartbeats()) > 1, "the sender's heartbeat follows that of the test")

            sender = cluster.etcdctl("get", "/kybern/alerts/sender", "--print-value-only").strip()
            site.restart(sender, "master")
            cluster.after_failover("delete", "deployment/web", "--namespace=shop")
            cluster.until(lambda: messages()[-1].resolved, "another master says that it is over")
            assert [message.resolved for message in messages()] == [False, True]
            assert not any(inbox.url in cluster.lab.log(m, "master").read_text() for m in cluster.lab.file.masters)
        finally:
            cluster.until(lambda: site.sh("kybern config unset alerts"), "alerts are off")
            site.attempt("kubectl -n kube-system delete secret alerts; kubectl delete namespace shop")
    copies = [cluster.lab.etc(master) / "pki/alerts.copy" for master in cluster.lab.file.masters]
    cluster.until(lambda: not any(copy.exists() for copy in copies), "no master keeps the URLs")
