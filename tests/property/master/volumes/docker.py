"""The Docker of a project's owner, which has one volume."""

import msgspec

VOLUME = "shop_data"
MOVING_DAY = "w0"


class Docker:
    """It is also the target into which `move-out` writes that volume."""

    def __init__(self):
        self.files = {MOVING_DAY: 0}
        self._received = b""

    def archive(self, _volume):
        yield msgspec.json.encode(self.files)

    def begin(self):
        self._received = b""

    def write(self, data):
        self._received += data

    def finish(self):
        self.files = msgspec.json.decode(self._received.rstrip(b"\0"))
        return ()

    def close(self):
        pass
