"""Our SHA-512-crypt agrees with OpenSSL's."""

import subprocess

import pytest

from kybern.formats import sha_crypt


@pytest.mark.parametrize("password", ["a", "correct horse", "größer $ \\", *("x" * n for n in (63, 64, 65, 128, 200))])
@pytest.mark.parametrize("salt", ["s", "0123456789abcdef"])
def test_a_hash_is_that_of_openssl(password: str, salt: str) -> None:
    command = ["openssl", "passwd", "-6", "-salt", salt, "-stdin"]
    expected = subprocess.run(command, input=password.encode(), capture_output=True, check=True).stdout
    assert sha_crypt.hashed(password, salt) == expected.decode().strip()
