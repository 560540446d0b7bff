"""URLs that worked keep their meaning, and a receiver's answer loses their secrets."""

import pytest

from master.alerts import failures, urls


@pytest.mark.parametrize(
    "url",
    [
        "mailto://mail:25?from=a@a.example&to=b@b.example",
        "mailto://[::1]:25/b@b.example",
        "mailtos://me:secret@mail/b@b.example",
        "mailtos://secret@a.example:587?user=me@a.example",
        "mailtos://me%40a.example:a%2Fb@a.example?to=b@b.example",
        "json://me:secret@a.example?flag&to=b@b.example",
        "json://a.example:80?flag&to=b@b.example",
        "mailtos://me:secret@a,example/b@b.example",
        "mailtos://me:secret@a.example:port?to=b@b.example",
        "tgram://123:token/@channel",
    ],
)
def test_an_at_sign_behind_the_host_never_ends_a_password(url):
    assert urls.with_encoded_login(url) == url


@pytest.mark.parametrize(
    ("body", "quoted"),
    [
        (b'{"ok": false, "description": "chat not found"}', ": chat not found"),
        (b"invalid_payload", ": invalid_payload"),
        (b"no token S3CRET for bWU6cHc=\n\x1b in the mailbox", ": no token *** for ***  in the mailbox"),
        (b"<html>the whole request</html>", ""),
    ],
)
def test_an_http_answer_is_quoted_without_secrets(body, quoted):
    def redact(text):
        return urls.redact(text, "json://me:pw@mail/?token=s3cret", "me", "pw")

    logged = ["Payload: error=500", "Failed: error=400.", f"Response Details:\r\n{body!r}"]
    assert failures.describe(logged, redact) == f"it answers with HTTP status 400{quoted}"
