"""Stand-ins for the images that the generated files name, made of busybox."""

import asyncio
import json

from kybern.formats.image_archive import config_of, image_archive
from kybern.host import example_images
from tests.property.master.promises.files import DB_PORT, PLAIN_PORT, WEB_PORTS
from tests.property.master.promises.world import DAMAGE, SCHEMA

# Each role answers every page with its role and its pod's address. The front answers `/` only if web does. The
# database commits a row every two seconds. A release whose image or code ends in `-bad` damages the rows and exits.
# A task lets the database do its work, and leaves a file there with the prefix `RUN`, its role and its exit code.
RUN = "run-"
_PROGRAM = f"""
trap 'exit 0' TERM
ask() {{
  for try in $(seq 20); do timeout 5 wget -qO- "http://$DATABASE_HOST:{DB_PORT}/cgi-bin/$1" && break; sleep 1; done
}}
finish() {{ ask "mark?{RUN}$ROLE-$1-$(cat /proc/sys/kernel/random/uuid)"; exit $1; }}
case $ROLE in
  smoke) ask marks | grep -qx {DAMAGE} && finish 3; finish 0 ;;
  migrate)
    newest=$(ask marks | sed -n 's/^{SCHEMA}//p' | sort -n | tail -1) own=${{RELEASE%-*}}
    [ $RELEASE = $own-fails ] || [ ${{newest:-0}} -gt $own ] && finish 1
    [ $RELEASE = $own-damages ] && ask "mark?{DAMAGE}"
    ask "mark?{SCHEMA}$own"; finish 0 ;;
esac
[ -d /shared ] && [ -z "$(ls /shared)" ] && touch /shared/from-$ROLE
case "$RELEASE $(cat /app/main.py 2>/dev/null)" in *-bad*)
  [ $ROLE = db ] && touch /rows/{DAMAGE}
  [ -n "$DATABASE_HOST" ] && timeout 2 wget -qO- http://$DATABASE_HOST:{DB_PORT}/cgi-bin/mark?{DAMAGE}
  exit 1
esac
mkdir -p /www/admin /www/cgi-bin; cd /www
echo "$ROLE $(ip -4 -o address show scope global | awk -F '[ /]+' '{{print $4}}')" | tee admin/orders >index.html
program() {{ printf '#!/bin/sh\\n%s\\n' "$2" >cgi-bin/$1; chmod +x cgi-bin/$1; }}
case $ROLE in
  db)
    PORT={DB_PORT}
    program mark 'touch /rows/$QUERY_STRING; echo'
    program marks 'echo; ls /rows'
    while :; do : >/rows/w$(date +%s); sleep 2; done & ;;
  front)
    rm index.html
    program index.cgi 'for port in {" ".join(map(str, WEB_PORTS))}; do
      wget -qO /dev/null http://web:$port/ 2>/dev/null && echo && exec cat /www/admin/orders
    done
    printf "Status: 502 Bad Gateway\\r\\n\\r\\n"' ;;
esac
httpd -f -p ${{PORT:-{PLAIN_PORT}}} -h /www &
wait
"""


def _archive_of(reference):
    role, _, release = reference.partition(":")
    variables = {"PATH": example_images.PATH, "ROLE": role, "RELEASE": release}
    changes = [
        *(f"ENV {name}={value}" for name, value in variables.items()),
        f"CMD {json.dumps(['sh', '-c', _PROGRAM])}",
    ]
    return image_archive([reference], example_images.images()[0].layer, config_of(changes))


class Images:
    """Pushes each image before its first use, so that no node asks a registry for it."""

    def __init__(self, terminal, folder):
        self._terminal, self._archive = terminal, folder / "image.tar"
        self._pushed, self._turn = set[str](), asyncio.Lock()

    async def provide(self, references):
        async with self._turn:
            for reference in sorted(references - self._pushed):
                self._archive.write_bytes(_archive_of(reference))
                await self._terminal.must(f"kybern image push --archive {self._archive} {reference}")
                self._pushed.add(reference)
