"""Password files as editors save them."""

import pytest

from kybern.backups import keys


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_password_file_reads_the_same_with_a_byte_order_mark_and_crlf(encoding):
    assert keys.decode_password_file("pass § word\r\n".encode(encoding), "file") == "pass § word"
